"""The review desk: officials decide what the rules cannot, also on current data."""

from typing import Annotated, Any, Literal

from concordat_client import ConsentRequired
from fastapi import APIRouter, Depends, Form, Request
from fastapi.responses import Response

from city.facts import Fact, get_values, has_changed
from city.routes.applications import (
    describe_decision,
    get_application,
    get_service,
    read_current_facts,
)
from city.sharing import NoGrant
from city.web import FormField, Seen, redirect, render, require_official

router = APIRouter()


async def read_facts_for_review(request: Request, application: dict[str, Any]) -> list[Fact]:
    """Read the applicant's data, or return no facts if a consent or a grant has ended."""
    try:
        return await read_current_facts(request, application)
    except ConsentRequired, NoGrant:
        return []


@router.get("/desk", dependencies=[Depends(require_official)])
async def show_desk(request: Request) -> Response:
    """List the applications that need manual review. This reads no register."""
    pending = request.app.state.store.find("applications", status="pending")
    return render(request, "desk.html", pending=pending)


@router.get("/desk/{number}", dependencies=[Depends(require_official)])
async def review_application(request: Request, number: str) -> Response:
    """Show a pending application with the applicant's current data."""
    application = get_application(request, number=number)
    if application["status"] != "pending":
        return render_not_pending(request)
    facts = await read_facts_for_review(request, application)
    return render(request, "review.html", application=application, facts=facts)


@router.post("/desk/{number}", dependencies=[Depends(require_official)])
async def decide_application(
    request: Request,
    number: str,
    seen: Seen,
    status: Annotated[Literal["granted", "refused"], Form()],
    reason: FormField = "",
) -> Response:
    """Record an official's decision, with a reason that is shown to the applicant."""
    application = get_application(request, number=number)
    if application["status"] != "pending":
        return render_not_pending(request)
    facts = await read_facts_for_review(request, application)
    if has_changed(facts, seen) or (status == "granted" and not facts):
        context = {"facts": facts, "seen": seen, "reason": reason}
        return render(request, "review.html", 409, application=application, **context)
    outcome = application["outcome"] | {"reason": reason[:500]}
    if facts:
        _, rules = get_service(application["service"]).decide(get_values(facts))
        outcome |= describe_decision(facts, rules)
    store = request.app.state.store
    store.update("applications", number, if_status="pending", status=status, outcome=outcome)
    if get_application(request, number=number)["status"] != status:  # a colleague was faster
        return render_not_pending(request)
    return redirect("/desk")


def render_not_pending(request: Request) -> Response:
    """Tell an official that there is nothing left to decide."""
    problem = "This application is not waiting for a decision. It may have been decided already."
    return render(request, "problem.html", 409, problem=problem)


@router.get("/statistics", dependencies=[Depends(require_official)])
async def show_statistics(request: Request) -> Response:
    """Show the applications, people and certificates saved, which the ledger cannot count."""
    statistics = request.app.state.store.compute_statistics()
    return render(request, "statistics.html", statistics=statistics)
