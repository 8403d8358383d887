"""What becomes of a dataset's grants when it stops being shared, or is withdrawn."""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from common.i18n import Language
from common.terms.rows import Row


class OpenGrants(NamedTuple):
    """The consumer's title for each of a dataset's grants that has not ended.

    Attributes:
        granted: Approved and suspended grants.
        undecided: Requests, amendments and emergencies that await a decision.
    """

    granted: Sequence[str]
    undecided: Sequence[str]


def describe_closing(_: Language, grants: OpenGrants) -> list[Row]:
    """Return the effects of the sharing class `closed` on a dataset's grants."""
    rows = []
    if grants.granted:
        text = _(
            "Existing grants go on until they expire, and can still release data: %(grants)s. They "
            "cannot be amended or renewed. To end them, revoke them or withdraw the dataset.",
            grants=_count(_, grants.granted),
        )
        rows.append(Row(_("Existing grants"), text, is_warning=True))
    if grants.undecided:
        text = _(
            "Cannot be approved while the dataset is not shared: %(grants)s.",
            grants=_count(_, grants.undecided),
        )
        rows.append(Row(_("Pending requests"), text))
    return rows


def describe_withdrawal(_: Language, grants: OpenGrants) -> list[Row]:
    """Return the effects of a withdrawal on a dataset's grants."""
    return [
        Row(label, _count(_, consumers) if consumers else _("none"), is_warning=bool(consumers))
        for label, consumers in (
            (_("Grants that end"), grants.granted),
            (_("Requests that close"), grants.undecided),
        )
    ]


def _count(_: Language, consumers: Sequence[str]) -> str:
    return _(", ").join(
        _("%(department)s (%(count)s)", department=title, count=_.format_number(count))
        for title, count in sorted(Counter(consumers).items())
    )
