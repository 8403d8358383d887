"""`confirmation`: which routes ask for confirmation before they act."""

import inspect
import re
from unittest.mock import Mock

import pytest
from jinja2 import ChoiceLoader, DictLoader

from common.terms.proposals import list_action_rows
from node.web.console.app import Console
from node.web.console.i18n import Translator
from node.web.console.views import PAGES

CONFIRMED = {
    "/console/catalogue/{publisher}/{name}",
    "/console/consortium/vote",
    "/console/data-protection/consents",
    "/console/grants/approve-renewals",
    "/console/grants/renew",
    "/console/publish-service",
    "/console/publish/{name}",
    "/console/requests/{grant_id}",
    "/console/requests/{grant_id}/amend",
    "/my-data/consents/{consent}/withdraw",
}
"""Routes with a decisive or destructive action."""

IMMEDIATE = {
    # Lookups.
    "/console/data-protection",
    "/console/exchange",
    # Sessions.
    "/console/role",
    "/console/sign-out",
    "/my-data/history",
    "/my-data/sign-out",
    # The first starts a sign-in, and the second is the confirmation page that follows it.
    "/my-data/consents/new",
    "/my-data/consents/confirm",
}
"""Routes that act on the first submission."""


def reachable_source(function: object, seen: set[object]) -> str:
    """Return the source of a view and of the console's functions that it names, recursively."""
    if not inspect.isfunction(function) or function in seen:
        return ""
    if not function.__module__.startswith(("node.web.console.views", "node.web.console.login")):
        return ""
    seen.add(function)
    source = inspect.getsource(function)
    named = (function.__globals__.get(name) for name in set(re.findall(r"\w+", source)))
    return source + "".join(reachable_source(each, seen) for each in named)


@pytest.fixture(scope="module")
def sources() -> dict[str, str]:
    return {page.path: reachable_source(page.handler, set()) for page in PAGES}


def test_every_route_that_takes_a_form_is_classified(sources: dict[str, str]) -> None:
    takes_form = re.compile(r"ctx\.(submitted|form)\b")
    found = {path for path, source in sources.items() if takes_form.search(source)}
    assert found == CONFIRMED | IMMEDIATE


def test_exactly_the_decisive_routes_require_confirmation(sources: dict[str, str]) -> None:
    found = {path for path, source in sources.items() if "require_confirmation(" in source}
    assert found == CONFIRMED


def test_vote_shows_every_title_of_an_enrolment() -> None:
    environment = Console._build_environment(Mock(), Translator("en", None))
    assert environment.loader is not None
    frame = DictLoader({"confirm.html": "{% block effect %}{% endblock %}"})
    environment.loader = ChoiceLoader([frame, environment.loader])
    translations = {"en-GB": "Tourism", "zh-Hans": "<b>公安局"}
    enrolment = {"department": "tourism", "title": "Police", "translations": translations}
    action = {"action": "admit-department", "enrolment": enrolment}
    proposal = Mock(action=action, reason="", expires_ms=1, approvals=0, needed=2)
    proposal.ends_consents_of, proposal.retained_evidence = [], None
    page = environment.get_template("confirm_vote.html").render(
        proposal=proposal,
        summary="Admit Tourism",
        approves=True,
        warnings=[],
        effect="stays-open",
        obstacle=None,
        department=str,
        cancel_url="",
        rows=list_action_rows(Translator("en"), {"action": action}),
    )
    assert all(text in page for text in ("<dd>tourism</dd>", "Police", "&lt;b&gt;公安局"))
