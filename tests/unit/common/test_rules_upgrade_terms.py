"""A proposal to upgrade the rules says what they bring, on pages and in commands."""

from common.i18n import Language
from common.terms.proposals import list_action_rows
from common.terms.rules_versions import BENEFITS


def test_benefits_are_shown_unless_the_upgrade_is_cancelled() -> None:
    for cancel in (False, True):
        proposal = {"action": {"action": "upgrade-rules", "number": 2, "cancel": cancel}}
        shown = {(row.label, row.text) for row in list_action_rows(Language("en"), proposal)}
        assert shown & set(BENEFITS[2]) == (set() if cancel else set(BENEFITS[2]))
