"""The texts of the report's sections, which the page and the workbook share."""

from dataclasses import dataclass

from common.i18n import N_


@dataclass(frozen=True, slots=True)
class Section:
    """The untranslated texts around a table.

    Attributes:
        empty: What was checked, for a section without rows.
        marks: The footnotes that apply, as keys of `MARKS`.
    """

    title: str
    introduction: str
    empty: str
    marks: str = ""


MARKS = {
    "*": N_("As of the last verified block, not the end of the period."),
    "†": N_("Also rests on the auditor's own records, so the ledger alone cannot reproduce it."),
}

ATTRIBUTION = N_("Exchanges and denials are as their providers state them.")
"""Shown on the first page, and on every sheet of the workbook."""

_NO_EXCHANGES = N_("The ledger has no receipt for an exchange in this period.")

SECTIONS = {
    "volumes": Section(
        title=N_("Exchanges over time"),
        introduction=N_(
            "Each query or service call counts as one exchange, however much data it returns."
        ),
        empty=_NO_EXCHANGES,
    ),
    "flows": Section(
        title=N_("Who shared with whom"),
        introduction=N_(
            "Exchanges from each provider to each consumer. Darker cells have more exchanges."
        ),
        empty=_NO_EXCHANGES,
    ),
    "readers": Section(
        title=N_("Who read what, under which law"),
        introduction=N_(
            "Purposes and laws are as the consumer stated them. Voided exchanges were not "
            "delivered, or only in part. Rows and people are rounded up, to at least 10 for each "
            "exchange."
        ),
        empty=_NO_EXCHANGES,
        marks="*",
    ),
    "emergencies": Section(
        title=N_("Emergencies and their reviews"),
        introduction=N_(
            "An emergency grant skips the usual approval and must be reviewed afterwards. These "
            "were declared, used or reviewed in this period."
        ),
        empty=N_("No emergency was declared, used or reviewed in this period."),
        marks="*",
    ),
    "unused": Section(
        title=N_("Unused grants"),
        introduction=N_("Grants that were approved but never used, and may no longer be needed."),
        empty=N_("Every approved grant was checked, except those for My data. None is unused."),
        marks="*",
    ),
    "over-broad": Section(
        title=N_("Over-broad grants"),
        introduction=N_(
            "Grants that allow fields or access modes that were never requested, in any period."
        ),
        empty=N_(
            "Grants in use were compared with receipts and available details. None was too broad."
        ),
        marks="*†",
    ),
    "refused": Section(
        title=N_("Denials"),
        introduction=N_(
            "A request is denied if it breaks a rule or lacks a consent. Failures are listed "
            "only if the provider reported them."
        ),
        empty=N_("The ledger records no denied exchange and no refused grant in this period."),
    ),
    "overdue": Section(
        title=N_("Overdue decisions"),
        introduction=N_("Decisions on grants and reviews of emergencies that are late."),
        empty=N_("Every pending decision and review was checked, and none is past its deadline."),
        marks="*",
    ),
    "findings": Section(
        title=N_("Open findings"),
        introduction=N_(
            "Findings that the auditor has not acknowledged. Each needs an explanation. For a "
            "receipt without an acknowledgement, see “Settle a dispute” in the auditing guide."
        ),
        empty=N_(
            "Receipts were reconciled and the alert rules were evaluated. No finding is open."
        ),
        marks="*†",
    ),
}
"""The sections in order, by the name of their query. `findings` is a command of its own."""
