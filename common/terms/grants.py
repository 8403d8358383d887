"""The terms of a grant, and what an amendment or a partial approval changes."""

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field

from common.i18n import N_, Language
from common.terms.grant_warnings import list_warnings
from common.terms.rows import Row, Value, compare
from contracts.grants import Coverage, GrantRequest, classify_coverage
from contracts.row_filters import format_row_filter
from contracts.vocabularies import DEFAULT_TERMS, Terms
from ledger.timestamps import get_last_valid_ms

LIMITS_RESET = N_("Once the amendment is approved, all limits count from zero again.")
"""Applies to every amendment, even one that changes no term."""


class _Hidden(str):
    """An exact value that is compared, but not spelled out when two rows look alike."""

    def __repr__(self) -> str:
        return "…"


@dataclass(frozen=True, slots=True, kw_only=True)
class GrantDescriber:
    """Describes versions of one grant. Without titles, it uses the names on the ledger.

    Attributes:
        situation: That of an emergency, or "".
        in_my_data: Whether My data can show the exchanges, or None if they are not about people.
        subject_field, local_fields: Those of the dataset, from which a version's coverage follows.
        is_external: Whether the provider's own gateway carries out the exchanges.
        hides_filter_values: Whether to name only the row filter's fields. Values can name people.
        margin_ms: How long disclosure waits after the end of a deferral.
        nested_fields: The dataset's fields that contain lists or objects.
    """

    language: Language
    consumer: str
    situation: str = ""
    in_my_data: bool | None = None
    subject_field: str | None = None
    local_fields: Collection[str] = ()
    is_external: bool = False
    hides_filter_values: bool = False
    margin_ms: int = 0
    nested_fields: tuple[str, ...] = ()
    vocabulary: Terms = DEFAULT_TERMS
    department_title: Callable[[str], str] = str
    dataset_title: str = ""
    field_titles: Mapping[str, str] = field(default_factory=dict)

    def list_rows(
        self,
        terms: GrantRequest,
        *,
        current: GrantRequest | None = None,
        requested: GrantRequest | None = None,
    ) -> list[Row]:
        """Return any warnings, then all terms with their differences from the other versions."""
        _ = self.language
        others = {_("Until now"): current, _("Originally requested"): requested}
        baselines = {caption: self._describe(each) for caption, each in others.items() if each}
        warnings = list_warnings(_, terms, self.nested_fields, current=current, requested=requested)
        return warnings + compare(_, self._describe(terms), baselines)

    def _describe(self, terms: GrantRequest) -> dict[str, Value]:
        _, is_service = self.language, "call" in terms.modes
        titles = {name: self._name_field(name) for name in terms.revealed_fields}
        fields = self._describe_list((titles[name] for name in terms.fields), terms.fields)
        onward = _("permitted for derived data") if terms.onward else _("not permitted")
        coverage = classify_coverage(self.subject_field, self.local_fields, terms.fields)
        values = {
            _("Dataset"): Value(self.dataset_title or terms.dataset_name, terms.dataset_name),
            _("Provider"): Value(self.department_title(terms.provider), terms.provider),
            _("Consumer"): Value(self.department_title(self.consumer), self.consumer),
            _("Emergency"): Value(self.situation and _.quote(self.situation), self.situation),
            _("Purpose"): self._describe_term(terms.purpose, terms.description),
            _("Legal basis"): self._describe_term(terms.legal_basis, terms.legal_reference),
            _("Operations") if is_service else _("Fields"): fields,
            _("Kinds of access"): Value(_.format_modes(terms.modes), terms.modes),
            _("Row filter"): Value("", None)
            if is_service
            else self._describe_filter(terms, titles),
            _("Valid from"): self._describe_time(terms.valid_from_ms),
            _("Valid until"): self._describe_time(terms.valid_until_ms, is_end=True),
            _("Limits"): self._describe_list(_.list_limits(terms.limits), terms.limits),
            _("Onward sharing"): Value(onward, terms.onward),
            _("May be used by"): Value(self._format_users(terms), terms.applications),
            _("Data subjects see"): Value(
                self._format_disclosure(terms, coverage), (terms.disclosure, coverage)
            ),
        }
        if terms.deferred_until_ms:
            values[_("Deferred until")] = self._describe_time(terms.deferred_until_ms)
        return {label: value for label, value in values.items() if value.text}

    def _name_field(self, name: str) -> str:
        """Add the signed name to a field's title, which the provider can change at any time."""
        title = self.field_titles.get(name, name)
        return title if title.lower().replace(" ", "_") == name else f"{title} ({name})"

    def _describe_filter(self, terms: GrantRequest, titles: Mapping[str, str]) -> Value:
        _, exact = self.language, format_row_filter(terms.row_filter)
        if terms.row_filter and self.hides_filter_values:
            fields = _(", ").join(dict.fromkeys(titles[each.field] for each in terms.row_filter))
            return Value(_("conditions on %(fields)s", fields=fields), _Hidden(exact))
        return Value(_.format_row_filter(terms.row_filter, titles) or _("none: all rows"), exact)

    def _describe_list(self, texts: Iterable[str], exact: object) -> Value:
        items = tuple(texts)
        return Value(self.language(", ").join(items), exact, items)

    def _describe_term(self, term: str, text: str) -> Value:
        return Value(self.language.format_term(term, self.vocabulary, text), (term, text))

    def _describe_time(self, time_ms: int, *, is_end: bool = False) -> Value:
        shown_ms = get_last_valid_ms(time_ms) if is_end else time_ms
        text = self.language.format_datetime(shown_ms)
        precise = re.sub(r"(?<=:\d\d:\d\d)", f".{shown_ms % 1000:03}", text, count=1)
        return Value(text, time_ms, precise=precise)

    def _format_users(self, terms: GrantRequest) -> str:
        _ = self.language
        if not terms.applications:
            return _("the department’s stewards, but no application")
        return _.translations.ngettext(
            "the application %(names)s, and the department’s stewards",
            "the applications %(names)s, and the department’s stewards",
            len(terms.applications),
        ) % {"names": _.format_applications(self.consumer, terms.applications, self.vocabulary)}

    def _format_visible_accesses(self, terms: GrantRequest, coverage: Coverage | None) -> str:
        _ = self.language
        if coverage == "none":
            if "call" in terms.modes:
                what = _("only the number of calls")
            elif terms.modes != ("lookup",):
                what = _("only the number of searches and downloads")
            else:
                what = _("no lookups")
            return _("%(what)s (not covered: the data is kept under local numbers)", what=what)
        if "call" in terms.modes:
            what = _("the number of calls, and those in which the node finds them")
        elif self.is_external:
            what = _("the accesses that the provider reports")
        elif terms.modes != ("lookup",):
            what = _("each lookup of their data, and the number of searches and downloads")
        elif self.in_my_data and coverage != "partial":
            what = _("every access to their data")
        else:
            what = _("each access")
        if coverage == "partial":
            return _(
                "%(what)s (partly covered: only data linked to their resident number)", what=what
            )
        return what

    def _format_disclosure(self, terms: GrantRequest, coverage: Coverage | None) -> str:
        _ = self.language
        if self.in_my_data is None and terms.disclosure == "open":
            return ""
        what = self._format_visible_accesses(terms, coverage)
        if terms.disclosure == "folded" and coverage != "none":
            what = _("%(what)s, in one summary entry per day", what=what)
        elif terms.disclosure == "deferred":
            time = _.format_datetime(terms.deferred_until_ms + self.margin_ms)
            what = _("nothing before %(time)s, then %(what)s", time=time, what=what)
        if self.in_my_data:
            return what
        return _(
            "nothing, because My data is not available for this dataset. If it were: %(what)s",
            what=what,
        )
