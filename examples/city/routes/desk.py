"""The review desk: officials decide what the rules cannot, also on current data."""

from typing import Annotated, Any, Literal

from concordat_client import ConsentRequired
from fastapi import APIRouter, Depends, Form, Request
from fastapi.responses import Response

from city.auth import OFFICIAL
from city.facts import Fact, get_values, has_changed
from city.forms import TEXT_CHARS_MAX, clean_text, redirect, reject
from city.routes.applications import (
    describe_decision,
    get_application,
    get_service,
    read_current_facts,
)
from city.sharing import NoGrant
from city.web import (
    FormField,
    Seen,
    Translate,
    render,
    require_official,
    show_problem,
)

router = APIRouter()


async def read_facts_for_review(request: Request, application: dict[str, Any]) -> list[Fact]:
    """Read the applicant's data, or return no facts if a consent or a grant has ended."""
    try:
        return await read_current_facts(request, application, actor=OFFICIAL)
    except ConsentRequired, NoGrant:
        return []


@router.get("/desk", dependencies=[Depends(require_official)])
async def show_desk(request: Request) -> Response:
    """List the applications that need manual review, oldest first. This reads no register."""
    pending = request.app.state.store.find("applications", status="pending")[::-1]
    pending.sort(key=lambda each: each["outcome"]["day"])
    return render(request, "desk.html", pending=pending)


@router.get("/desk/{number}", dependencies=[Depends(require_official)])
async def review_application(request: Request, _: Translate, number: str) -> Response:
    """Show a pending application with the applicant's current data."""
    application = get_application(request, number=number)
    if application["status"] != "pending":
        problem = {
            "draft": _("This application has not been submitted."),
            "granted": _("This application has already been approved."),
            "refused": _("This application has already been refused."),
        }[application["status"]]
        return show_problem(request, problem, 409)
    facts = await read_facts_for_review(request, application)
    return render(request, "review.html", application=application, facts=facts)


@router.post("/desk/{number}", dependencies=[Depends(require_official)])
async def decide_application(
    request: Request,
    _: Translate,
    number: str,
    *,
    seen: Seen,
    status: Annotated[Literal["granted", "refused"], Form()],
    reason: FormField = "",
) -> Response:
    """Record an official's decision, with a reason that is shown to the applicant."""
    application, reason = get_application(request, number=number), clean_text(reason)
    if application["status"] == "pending":
        if not 0 < len(reason) <= TEXT_CHARS_MAX:
            error = _("Give a reason, in at most {count} characters.", count=TEXT_CHARS_MAX)
            return reject(request, {"reason": error})
        facts = await read_facts_for_review(request, application)
        if has_changed(facts, seen) or (status == "granted" and not facts):
            error = _(
                "The data has changed since you opened this page, so your decision was not "
                "recorded. Check the new values and decide again."
            )
            return reject(request, {"": error}, 409)
        outcome = application["outcome"] | {"reason": reason}
        if facts:
            rules = get_service(application["service"]).decide(get_values(facts))[1]
            outcome |= describe_decision(facts, rules)
        store = request.app.state.store
        store.update("applications", number, if_status="pending", status=status, outcome=outcome)
    stored = get_application(request, number=number)
    if (stored["status"], stored["outcome"].get("reason")) != (status, reason):
        return redirect(f"/desk/{number}")  # a colleague was faster, which that page says
    return redirect("/desk")


@router.get("/statistics", dependencies=[Depends(require_official)])
async def show_statistics(request: Request) -> Response:
    """Show the applications, people and certificates saved, which the ledger cannot count."""
    statistics = request.app.state.store.compute_statistics()
    return render(request, "statistics.html", statistics=statistics)
