"""The health code, and its check at an entrance."""

import os
import secrets
import time

import segno
from fastapi import APIRouter, Request
from fastapi.responses import Response

from city import health
from city.forms import redirect
from city.sharing import NoGrant
from city.web import (
    Person,
    render,
)

router = APIRouter()


@router.get("/health-code")
async def show_emergencies(request: Request, person: Person) -> Response:
    """Show whether an emergency is active, and what was shared in recent ones."""
    grants = await health.list_emergencies(request.app.state.sharing[health.APPLICATION])
    shared = {grant["dataset"] for grant in grants if health.is_sufficient(grant)}
    is_available = len(shared) == len(health.FIELDS)
    return render(request, "health.html", grants=grants, is_available=is_available)


@router.post("/health-code")
async def request_health_code(person: Person) -> Response:
    """Go to the user's code. It is never stored, so Back and reload show a current one."""
    return redirect("/health-code/mine")


@router.get("/health-code/mine")
async def show_health_code(request: Request, person: Person) -> Response:
    """Compute and show the user's health code."""
    number = f"H-{secrets.token_hex(4).upper()}"
    try:
        code = await health.compute_code(
            request.app.state.sharing[health.APPLICATION], person, number
        )
    except NoGrant:
        return redirect("/health-code")
    if code is None:
        return render(request, "no-code.html")
    statement = code.to_statement(person, time.time())
    entrance = os.environ.get("ENTRANCE") or request.url_for("verify_health_code")
    url = f"{entrance}?code={statement.sign()}"
    # Encoding takes some milliseconds, so the mask is fixed instead of chosen from eight trials.
    image = segno.make_qr(url, mask=2).png_data_uri(scale=8)
    return render(request, "code.html", code=code, statement=statement, url=url, image=image)


@router.get("/entrance")
async def verify_health_code(request: Request, code: str = "") -> Response:
    """Verify a scanned or pasted health code. This needs no sign-in and reads no register."""
    if not code.strip():
        return render(request, "entrance.html")
    try:
        statement = health.verify_statement(code.strip().rpartition("code=")[2], time.time())
    except health.InvalidStatement as error:
        is_expired = isinstance(error, health.ExpiredStatement)
        return render(request, "entrance.html", 400, is_rejected=True, is_expired=is_expired)
    return render(request, "entrance.html", statement=statement)
