"""The form for a grant's terms, which requests and amendments share (`terms_form.html`).

The form starts from given terms. An input that comes back as it was shown leaves its term exactly
as it is, even if the input cannot express it, such as an end in the middle of a day.
"""

import re
from collections.abc import Collection
from decimal import Decimal
from typing import Any

from msgspec.structs import replace
from starlette.datastructures import FormData

from common.i18n import N_
from contracts.access_modes import TABLE_MODES
from contracts.catalogue import FIELDS_MAX, Dataset
from contracts.grants import APPLICATIONS_MAX, GrantRequest
from contracts.limits import Limits, Rate
from contracts.row_filters import format_row_filter
from node.web.console.page_context import PageContext, invalid_form, parse_end_date
from node.web.console.views.partial_approval import limit_fields, parse_hours, rate_window_ms
from node.web.console.views.row_filter_field import parse_row_filter_field

TEXT_MAX = 300
"""Maximum length of the purpose description and the legal reference, in characters."""


class TermsForm:
    """Shows and parses the terms that an amendment can change.

    Attributes:
        applications: The choices: the node's applications, and those that the terms name.
        limits: The numeric inputs.
        initial: The inputs' values for the starting terms.
    """

    def __init__(self, ctx: PageContext, dataset: Dataset, terms: GrantRequest) -> None:
        self._ctx = ctx
        self._dataset = dataset
        self._terms = terms
        self.applications = sorted(
            {*ctx.department.tokens.list_applications(), *terms.applications}
        )
        has_subjects = dataset.subject_field is not None and dataset.service is None
        self.limits = limit_fields(terms, terms, ctx.translator, has_subjects=has_subjects)
        self.initial = self._build_initial()

    def _build_initial(self) -> FormData:
        terms = self._terms
        values: list[tuple[str, Any]] = [
            *(("field", name) for name in terms.fields),
            *(("mode", mode) for mode in terms.modes),
            *(("applications", name) for name in terms.applications),
            ("description", " ".join(terms.description.splitlines())),
            ("reference", " ".join(terms.legal_reference.splitlines())),
            ("where", "\n".join(format_row_filter([each]) for each in terms.row_filter)),
            ("until", self._ctx.translator.format_iso_date(terms.valid_until_ms - 1)),
            ("onward", "on" if terms.onward else ""),
        ]
        for limit in self.limits:
            if limit.requested:
                values.append((limit.name, f"{Decimal(limit.requested) / limit.unit:f}"))
        if hours := terms.limits.hours:
            minutes = {"from_time": hours.from_minute, "until_time": hours.until_minute}
            for name, minute in minutes.items():
                values.append((name, f"{minute // 60 % 24:02}:{minute % 60:02}"))
        return FormData(values)

    def _get_text(self, name: str) -> str:
        return str(self._ctx.form.get(name, "")).strip()

    def _is_edited(self, name: str) -> bool:
        shown = str(self.initial.get(name, ""))
        return self._get_text(name).splitlines() != shown.strip().splitlines()

    def parse(self, *required: str) -> GrantRequest:
        """Return the starting terms with the submitted changes.

        Args:
            required: Names of the text inputs that must not be empty.

        Raises:
            Problem: The form is invalid. `extra["field_errors"]` has a message per input.
        """
        ctx = self._ctx
        errors = ctx.text_errors(*required, description=TEXT_MAX, reference=TEXT_MAX)
        changes: dict[str, Any] = self.parse_lists(errors)
        if self._dataset.service is None:
            changes["modes"] = self._parse_list("mode", TABLE_MODES, len(TABLE_MODES), errors)
            if not changes["modes"]:
                errors["mode"] = ctx._(N_("Select at least one kind of access."))
        for name, term in (("description", "description"), ("reference", "legal_reference")):
            if self._is_edited(name):
                changes[term] = self._get_text(name)
        if self._is_edited("where"):
            changes["row_filter"] = parse_row_filter_field(
                ctx.form, self._dataset, ctx.translator, errors
            )
        has_expired = self._terms.valid_until_ms <= ctx.department.node.ledger_clock.now_ms()
        if self._is_edited("until") or has_expired or "until" in required:
            changes["valid_until_ms"] = parse_end_date(ctx, errors)
        changes["limits"] = self._parse_limits(errors)
        if errors:
            raise invalid_form(errors)
        return replace(self._terms, onward="onward" in ctx.form, **changes)

    def parse_lists(
        self, errors: dict[str, str], *, fields_max: int = FIELDS_MAX
    ) -> dict[str, tuple[str, ...]]:
        """Return the selected `fields` and `applications`, and add any messages to `errors`."""
        names = [name for name, _ in self._dataset.fields]
        fields = self._parse_list("field", names, fields_max, errors)
        if not fields:
            errors["field"] = self._ctx._(N_("Select at least one field."))
        applications = self._parse_list("applications", self.applications, APPLICATIONS_MAX, errors)
        return {"fields": fields, "applications": applications}

    def _parse_list(
        self, name: str, choices: Collection[str], count_max: int, errors: dict[str, str]
    ) -> tuple[str, ...]:
        ctx = self._ctx
        selected = {str(value) for value in ctx.form.getlist(name) if value}
        if not selected.issubset(choices):
            errors[name] = ctx._(N_("The list has changed. Select from it again."))
        elif len(selected) > count_max:
            errors[name] = ctx._(N_("Select at most %(most)s."), most=count_max)
        return tuple(sorted(selected))

    def _parse_limits(self, errors: dict[str, str]) -> Limits:
        ctx, terms = self._ctx, self._terms
        changes: dict[str, Any] = {}
        for limit in self.limits:
            if not self._is_edited(limit.name):
                continue
            text = self._get_text(limit.name) or "0"
            pattern = "[0-9]{1,15}" if limit.unit == 1 else r"[0-9]{1,15}(\.[0-9]{1,6})?"
            if not re.fullmatch(pattern, text):
                errors[limit.name] = ctx._(N_("Enter a whole number, %(least)s or more."), least=1)
            elif Decimal(text) > limit.maximum:
                most = ctx.translator.format_number(limit.maximum)
                errors[limit.name] = ctx._(N_("Enter at most %(most)s."), most=most)
            elif limit.name == "rate":
                changes["rate"] = Rate(int(text), rate_window_ms(terms)) if int(text) else None
            else:
                changes[limit.name] = int(Decimal(text) * limit.unit)
        if self._is_edited("from_time") or self._is_edited("until_time"):
            changes["hours"] = parse_hours(ctx.form, terms, ctx.translator, errors)
        return replace(terms.limits, **changes)
