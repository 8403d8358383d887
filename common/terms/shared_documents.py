"""The content of a calendar or a vocabulary, in the words that delegates read before they vote."""

from collections.abc import Iterable, Mapping
from typing import Any

from common.i18n import N_, Language
from common.terms.rows import JsonDescriber, Row, Value, compare

DETAIL_LABELS = {"meaning": N_("Meaning"), "broader": N_("Part of"), "translations": N_("Title")}
"""The labels of what a vocabulary says about a term or an application."""


def list_document_rows(
    _: Language, document: Mapping[str, Any], previous: Mapping[str, Any] | None, caption: str
) -> list[Row]:
    """Describe a document in JSON, and how it differs from the previous one, if that is known."""
    describe = _describe_calendar if "weekend" in document else _describe_vocabulary
    baselines = {caption: describe(_, previous)} if previous else {}
    return compare(_, describe(_, document), baselines)


def _describe_calendar(_: Language, calendar: Mapping[str, Any]) -> dict[str, Value]:
    weekdays = _.locale.days["format"]["wide"]
    return {
        _("Title"): Value(_.quote(calendar["title"]), calendar["title"]),
        _("Time zone"): Value(f"UTC{calendar['utc_offset']}", calendar["utc_offset"]),
        _("Weekend"): _join(_, (weekdays[number - 1] for number in calendar["weekend"])),
        _("Holidays"): _join(_, calendar["holidays"]),
        _("Make-up working days"): _join(_, calendar["working_days"]),
    }


def _describe_vocabulary(_: Language, vocabulary: Mapping[str, Any]) -> dict[str, Value]:
    values = {_("Title"): Value(_.quote(vocabulary["title"]), vocabulary["title"])}
    details: dict[str, Mapping[str, Any]] = {}
    for label, name in ((_("Purposes"), "purposes"), (_("Legal bases"), "legal_bases")):
        terms = vocabulary[name]
        titles = _join(_, (_.format_term(term["name"]) for term in terms))
        values[label] = titles._replace(exact=[term["name"] for term in terms])
        details |= {f"{label}{_(': ')}{term['name']}": term for term in terms}
    for each in vocabulary["applications"]:
        details[f"{_('Application')}{_(': ')}{each['department']}/{each['name']}"] = each
    describer = JsonDescriber(_, DETAIL_LABELS, {"meaning": _.quote, "broader": _.format_term})
    for label, item in details.items():
        if parts := describer.describe({name: item.get(name) for name in DETAIL_LABELS}):
            text = _("; ").join(name + _(": ") + part.text for name, part in parts.items())
            values[label] = Value(text, parts)
    return values


def _join(_: Language, texts: Iterable[str]) -> Value:
    items = tuple(texts)
    return Value(_(", ").join(items) or _("none"), items, items)
