"""The Tax Office's own system, in which its staff correct the register of incomes.

Concordat never writes to a register. Staff correct a value here, and an access report in the
console tells them whom to notify. REGISTER is the path of the SQLite database. There is no sign-in,
because the data is synthetic.
"""

import os
import sqlite3
from contextlib import closing
from typing import Annotated

from fastapi import FastAPI, Form
from fastapi.responses import HTMLResponse

from city.i18n import DEFAULT_LANGUAGE, Translator

_ = Translator(DEFAULT_LANGUAGE)

_PAGE = f"""<!doctype html>
<html lang="{_.tag}"><meta name="viewport" content="width=device-width">
<title>{_("Tax Office")}</title>
<h1>{_("Register of incomes")}</h1>
<p role="status">{{message}}</p>
<form method="post">
<p><label>{_("Citizen card number")} <input name="id_number" required></label></p>
<p><label>{_("Income last year")}
<input name="income" type="number" min="0" max="999999999" required></label> {_("yuan")}</p>
<button>{_("Correct")}</button>
</form></html>"""

app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None)


@app.get("/")
def show_form() -> HTMLResponse:
    """Show the form for a correction."""
    return HTMLResponse(_PAGE.format(message=""))


@app.post("/")
def correct_income(
    id_number: Annotated[str, Form()], income: Annotated[int, Form(ge=0, lt=10**9)]
) -> HTMLResponse:
    """Replace a resident's income."""
    with closing(sqlite3.connect(os.environ["REGISTER"])) as database, database:
        update = "UPDATE incomes SET income = ? WHERE id_number = ?"
        is_found = database.execute(update, (income, id_number)).rowcount > 0
    message = _("The income was corrected.") if is_found else _("This card number is unknown.")
    return HTMLResponse(_PAGE.format(message=message), 200 if is_found else 404)
