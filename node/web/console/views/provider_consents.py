"""The page on which a data protection officer finds a person's consents, and withdraws them."""

from pydantic import ValidationError

from contracts.resident_number import get_resident_number
from node.privacy.consent.messages import REVOCABLE
from node.web.console.confirmation import require_confirmation
from node.web.console.page_context import (
    PageContext,
    PageResponse,
    WebPage,
    invalid_form,
    validation_problem,
)
from node.web.console.views.access_report import NumberKind, parse_numbers, parse_person
from node.web.handlers.problems import Problem
from node.web.handlers.provider_consents import find_consents, record_withdrawal
from node.web.handlers.schemas.consents import ConsentSearch, ConsentWithdrawal
from node.web.handlers.scope import get_visible_grant

ALL = "all"
"""The value of the button that withdraws all consents. The others have a grant's ID."""


async def _handle_consents(ctx: PageContext) -> PageResponse:
    """Show the form, and the consents of the person in it after any withdrawal."""
    if not ctx.submitted:
        return ctx.render("provider_consents.html", problem=None)
    choice = str(ctx.form.get("withdraw", ""))
    try:
        search = _parse_form(ctx)
        if choice:
            grant_id = None if choice == ALL else choice
            withdrawal = ConsentWithdrawal(**search.model_dump(), grant_id=grant_id)
            grant = grant_id and get_visible_grant(ctx.department, ctx.token, grant_id)
            require_confirmation(ctx, "confirm_officer_withdrawal.html", search=search, grant=grant)
            entries = await record_withdrawal(ctx.department, ctx.token, withdrawal)
            is_complete = True
        else:
            entries, is_complete = await find_consents(ctx.department, ctx.token, search)
    except (Problem, ValidationError) as error:
        problem = error if isinstance(error, Problem) else validation_problem(error)
        return ctx.render("provider_consents.html", status=409, problem=problem)
    return ctx.render(
        "provider_consents.html",
        problem=None,
        search=search,
        entries=entries,
        is_complete=is_complete,
        revocable=REVOCABLE,
    )


def _parse_form(ctx: PageContext) -> ConsentSearch:
    """Return the person and the reason in the form. Raises Problem."""
    identifiers, reason, errors = parse_person(ctx)
    if errors:
        raise invalid_form(errors)
    if number := get_resident_number(ctx.department.node.view()):
        parse_numbers(
            ctx, NumberKind(ctx.translator.localize(number), number.patterns), identifiers
        )
    return ConsentSearch(identifiers=list(identifiers), reason=reason)


PAGES = (WebPage("/console/data-protection/consents", _handle_consents, roles=("dpo",)),)
