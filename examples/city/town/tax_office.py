"""The Tax Office's own system, in which its staff correct the register of incomes.

Concordat never writes to a register. Staff correct a value here, and an access report in the
console tells them whom to notify. REGISTER is the path of the SQLite database. There is no sign-in,
because the data is synthetic.
"""

import os
import sqlite3
from contextlib import closing
from html import escape

from fastapi import Depends, FastAPI, Request
from fastapi.datastructures import FormData
from fastapi.responses import HTMLResponse, Response

from city.forms import read_form, redirect, reject, take_rejection
from city.i18n import DEFAULT_LANGUAGE, Translator

INCOME_MAX = 999_999_999

_ = Translator(DEFAULT_LANGUAGE)

_PAGE = f"""<!doctype html>
<html lang="{_.tag}"><meta name="viewport" content="width=device-width">
<title>{_("Tax Office")}</title>
<h1>{_("Register of incomes")}</h1>
<p role="status">{{message}}</p>
<form method="post">
<p><label>{_("Citizen card number")}
<input name="id_number" value="{{id_number}}" required></label></p>
<p><label>{_("Income last year")}
<input name="income" value="{{income}}" type="number" min="0" max="{INCOME_MAX}" required></label>
{_("yuan")}</p>
<button>{_("Correct")}</button>
</form></html>"""

app = FastAPI(dependencies=[Depends(read_form)], openapi_url=None)


@app.get("/")
async def show_form(request: Request, corrected: str = "") -> HTMLResponse:
    """Show the form for a correction, and what became of the previous one."""
    message, typed, status = _("The income was corrected.") if corrected else "", FormData(), 200
    if rejection := take_rejection(request):
        message, typed, status = rejection.errors[""], rejection.typed, rejection.status
    values = {name: escape(str(typed.get(name, ""))) for name in ("id_number", "income")}
    return HTMLResponse(_PAGE.format(message=message, **values), status)


@app.post("/")
async def correct_income(request: Request) -> Response:
    """Replace a resident's income."""
    card, income = (request.state.form.get(name, "").strip() for name in ("id_number", "income"))
    if not income.isdecimal() or int(income) > INCOME_MAX:
        error = _(
            "{field}: enter a whole number from {low} to {high}.",
            field=_("Income last year"),
            low=0,
            high=_.format_value(INCOME_MAX),
        )
        return reject(request, {"": error})
    with closing(sqlite3.connect(os.environ["REGISTER"])) as database, database:
        update = "UPDATE incomes SET income = ? WHERE id_number = ?"
        is_found = database.execute(update, (int(income), card.upper())).rowcount > 0
    if not is_found:
        return reject(request, {"": _("This card number is unknown.")}, 404)
    return redirect(f"{request.url.path}?corrected=true")
