"""Public services: the applicant confirms a prefilled form, and published rules decide.

`facts.py` explains why every step reads the registers.
"""

import secrets
from typing import Any
from urllib.parse import urlencode

from fastapi import APIRouter, HTTPException, Request
from fastapi.responses import Response

from city import services
from city.facts import Fact, count_certificates, get_values, has_changed, read_facts
from city.forms import TEXT_CHARS_MAX, clean_text, redirect, reject
from city.i18n import get_today
from city.web import (
    MY_DATA_URL,
    FormField,
    Person,
    Seen,
    Translate,
    get_translator,
    render,
)

router = APIRouter()


def get_service(name: str) -> services.Service:
    """Return a public service by name, or respond with 404."""
    if name not in services.SERVICES:
        raise HTTPException(404)
    return services.SERVICES[name]


def get_application(request: Request, **where: str) -> dict[str, Any]:
    """Return the application that matches all conditions, or respond with 404."""
    for application in request.app.state.store.find("applications", **where):
        return dict(application)
    raise HTTPException(404)


async def read_current_facts(
    request: Request, application: dict[str, Any], actor: str | None = None
) -> list[Fact]:
    """Read the applicant's data, with the application's number as the case number."""
    name = application["service"]
    sharing, service = request.app.state.sharing[name], services.SERVICES[name]
    return await read_facts(sharing, service, application["person"], application["number"], actor)


@router.get("/services/{name}")
async def show_service(request: Request, person: Person, name: str) -> Response:
    """Show which fields each department will provide, before any data is requested."""
    service, sharing = get_service(name), request.app.state.sharing[name]
    path = f"/services/{name}"
    # Show the result from "My data" only once, because the user may decide again in another tab.
    if (result := request.query_params.get("consent")) in ("given", "declined", "unknown"):
        response = redirect(path)
        response.set_cookie("consent", result, max_age=60, path=path, httponly=True)
        return response
    for application in request.app.state.store.find("applications", person=person, service=name):
        if application["status"] in ("pending", "granted") and "consent" not in request.cookies:
            return redirect(f"/applications/{application['number']}?existing=true")
    grants = [await sharing.get_grant(dataset) for dataset in service.datasets]
    response = render(request, "service.html", name=name, service=service, grants=grants)
    response.delete_cookie("consent", path=path)
    return response


@router.post("/services/{name}")
async def apply(request: Request, person: Person, name: str) -> Response:
    """Start an application, or return to the one that the person already has."""
    get_service(name)
    new_number = f"A-{secrets.token_hex(4).upper()}"
    number = request.app.state.store.open_application(new_number, person, name)
    query = "" if number == new_number else "?existing=true"
    return redirect(f"/applications/{number}{query}")


@router.get("/applications/{number}")
async def show_application(request: Request, person: Person, number: str) -> Response:
    """Show the prefilled form, or the decision once it has been submitted."""
    application = get_application(request, number=number, person=person)
    if application["status"] != "draft":
        return render(request, "decision.html", application=application)
    facts = await read_current_facts(request, application)
    return render(request, "form.html", application=application, facts=facts)


@router.get("/applications/{number}/wrong")
async def show_contact(request: Request, person: Person, number: str, dataset: str) -> Response:
    """Redirect to the page in "My data" that says whom to contact about a register."""
    service = get_service(get_application(request, number=number, person=person)["service"])
    if not MY_DATA_URL or dataset not in service.datasets:
        raise HTTPException(404)
    query = {
        "return_to": request.url_for("show_application", number=number),
        "lang": get_translator(request).tag,
    }
    return redirect(f"{MY_DATA_URL}/contacts/{dataset}?{urlencode(query)}")


@router.post("/applications/{number}")
async def submit_application(
    request: Request,
    _: Translate,
    person: Person,
    number: str,
    *,
    seen: Seen,
    review: FormField = "",
    correction: FormField = "",
) -> Response:
    """Submit a draft. The rules decide, unless the applicant asks for a review or corrects it."""
    application = get_application(request, number=number, person=person)
    correction = clean_text(correction)
    wants_review = bool(review or correction)
    objection = {"wants_review": wants_review, "correction": correction}
    if application["status"] == "draft":
        if len(correction) > TEXT_CHARS_MAX:
            error = _("Use at most {count} characters.", count=TEXT_CHARS_MAX)
            return reject(request, {"correction": error})
        facts = await read_current_facts(request, application)
        if has_changed(facts, seen):
            error = _(
                "Your data has changed since you opened this form, so it was not submitted. "
                "Check the new values and submit it again."
            )
            return reject(request, {"": error}, 409)
        status, rules = get_service(application["service"]).decide(get_values(facts))
        request.app.state.store.update(
            "applications",
            number,
            if_status="draft",
            status="pending" if wants_review else status,
            outcome=describe_decision(facts, rules) | objection,
            # An applicant who disputes the data may have to bring documents after all.
            certificates=0 if wants_review else count_certificates(facts),
        )
    outcome = get_application(request, number=number)["outcome"]
    if wants_review and not objection.items() <= outcome.items():  # another tab was faster
        error = _(
            "This form had already been submitted, so your request for a review was not sent."
        )
        return reject(request, {"": error}, 409)
    return redirect(f"/applications/{number}")


def describe_decision(facts: list[Fact], rules: list[bool | None]) -> dict[str, Any]:
    """Return what is kept of a decision: its grounds and its sources, but none of the values."""
    return {
        "day": str(get_today()),
        "rules": rules,
        "departments": sorted({fact.department for fact in facts}),
    }
