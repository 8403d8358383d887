"""What a grant allows in the calls of one operation, beyond the operation itself.

1. Undeclared parameters and bodies pass if the operation is granted whole, unless it is closed, the
   service has co-approvers, or the grant limits the number of persons.
2. In a service about people they could name anybody, so they need the mode `search`.
3. A query cannot filter or sort by a withheld field, because the result would reveal its values.
4. Nor can a JSON Patch (RFC 6902) copy, move or test a value if any field is withheld.
"""

import re
import shlex
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property

from contracts.access_modes import classify_call
from contracts.catalogue import Dataset
from contracts.grants import GrantRequest
from contracts.services import Call, Operation, ResponseField
from node.protocols.bodies import percent_decode, split_query
from node.protocols.headers import is_precondition
from node.protocols.json import fold_name, list_selected_members, unescape_json
from node.protocols.messages import CallRefused, ParsedRequest, invalid_call
from node.protocols.paging import is_count_or_offset

_NAMES_MAX = 10
"""Maximum number of undeclared parameters that a refusal lists."""

_FIELD_SELECTION = re.compile(r"[$_]?(fields(\[\w+\])?|select|elements|expand)=[\w.,/ -]*")
"""A parameter that only selects members. The response is filtered whatever it lists."""

_EXPRESSION_PARAMETER = re.compile("(?i)sort|order|filter|where|query|select|field|group")

_OPERATOR = re.compile(
    r"\A(min|max|[gl]te?|eq|in|not|exclude|like|has|contains|from|to)"
    r"|(min|max|[gl]te?|eq|ne|in|like|contains|from|to|before|after|asc|desc)\Z"
)
"""What frameworks add to the name of a member, as in `min_income` or `incomeFrom`."""

_READING_PATCH = re.compile(r"""(?i)\bop["']?\s*:\s*["']\s*(copy|move|test)\b""")
"""Matches the text, because a service may accept a patch that the node cannot parse."""


@dataclass(frozen=True)
class CallRestrictions:
    """The restrictions of a grant on one operation.

    Attributes:
        terms: The grant's current version.
        by_consent: Whether the grant relies on the consent of the named persons.
    """

    dataset: Dataset
    operation: Operation
    grant_id: bytes
    terms: GrantRequest
    by_consent: bool

    @cached_property
    def fields(self) -> tuple[str, ...]:
        """The operation's name, then its granted response fields."""
        return self.operation.select_fields(self.terms.fields)

    @cached_property
    def is_filtered(self) -> bool:
        """Whether any of the operation's own response fields is withheld."""
        return any(each.name not in self.fields for each in self.operation.response_fields)

    @cached_property
    def withheld_fields(self) -> list[ResponseField]:
        """The response fields that a call must not reveal.

        An operation without response fields, such as a PATCH that declares 204, can still return a
        record. It therefore protects what the grant withholds from its other operations.
        """
        assert self.dataset.service is not None
        granted = set(self.terms.fields)
        operations = [self.operation]
        if not self.operation.response_fields:
            operations = [each for each in self.dataset.service.operations if each.name in granted]
        fields = (field for each in operations for field in each.response_fields)
        return [field for field in fields if field.name not in granted]

    @property
    def is_unrestricted(self) -> bool:
        """Whether the consumer may receive anything that the operation returns."""
        return not (self.by_consent or self.withheld_fields)

    def check_request(self, parsed: ParsedRequest) -> None:
        """Raise CallRefused if a request breaks one of the module's rules, or lacks its mode."""
        if parsed.undeclared and (reason := self._find_reason_to_declare()):
            raise invalid_call(self._explain_undeclared(parsed, reason))
        self._check_modes(parsed)
        if self.withheld_fields:
            self._check_query(parsed.call.query)
            self._check_patch(parsed)

    def list_dropped_headers(self, call: Call) -> set[str]:
        """Return the names of a call's headers that must not reach the service."""
        operation = self.operation
        names = {name for name, _ in call.headers}
        dropped = set()
        if self.is_filtered or operation.response_subjects:
            dropped.add("range")  # A fragment cannot be parsed.
        if operation.effect == "read" and (self.is_filtered or self.by_consent):
            # A condition on an ETag tests a guess of data that may not be released.
            dropped.update(filter(is_precondition, names))
            if "if-range" in names:
                dropped.add("range")
        may_return_record = self.withheld_fields and not operation.response_fields
        if may_return_record and "prefer" not in operation.headers:
            dropped.add("prefer")  # `return=representation` would return a whole record.
        return dropped & names

    def may_tag_others(self, status: int) -> bool:
        """Return whether a response's receipts may have persons whom the request does not name."""
        releases_error_body = status >= 300 and status != 304 and self.is_unrestricted
        return bool(self.operation.response_subjects) or releases_error_body

    def suggest_amendment(self, options: str) -> str:
        """Return a sentence that says who can extend the grant by these command line options."""
        return (
            f"Your steward can ask {self.terms.provider} to allow it with: "
            f"concordat grant widen {self.grant_id.hex()[:16]} {options}"
        )

    def _find_reason_to_declare(self) -> str | None:
        if self.operation.closed:
            return "the provider has closed the operation"
        if self.dataset.offer.co_approvers:
            return "the service has co-approvers"
        if self.by_consent:
            return "the grant relies on consent"
        if self.withheld_fields:
            return "the grant withholds response fields"
        if self.terms.limits.subjects_max:
            return "the grant limits the number of persons"
        return None

    def _explain_undeclared(self, parsed: ParsedRequest, reason: str) -> str:
        operation = self.operation.name
        command = ["concordat", "dataset", "declare", self.terms.dataset, "--operation", operation]
        labels = []
        for kind, name in parsed.undeclared[:_NAMES_MAX]:
            printable = "".join(filter(str.isprintable, name[:200]))
            labels.append(f"the {kind.replace('-', ' ')} {printable}")
            command += [f"--{kind}", printable]
        return (
            f"{operation} does not declare {' or '.join(labels)}, and {reason}. "
            f"A steward of {self.terms.provider} can allow it with: {shlex.join(command)}"
        )

    def _check_modes(self, parsed: ParsedRequest) -> None:
        mode = classify_call(self.dataset, parsed.call)
        if (parsed.call.subjects or mode == "lookup") and "lookup" not in self.terms.modes:
            amendment = self.suggest_amendment("--mode lookup")
            raise CallRefused("mode-not-granted", f"the grant does not allow lookup. {amendment}")
        if mode not in self.terms.modes:
            amendment = self.suggest_amendment("--mode search")
            detail = f"the grant does not allow search. {amendment}. {self._explain_search(parsed)}"
            raise CallRefused("mode-not-granted", detail)

    def _explain_search(self, parsed: ParsedRequest) -> str:
        if parsed.undeclared and parsed.call.subjects:
            cause = self._explain_undeclared(parsed, "so it could name anybody")
        elif parsed.call.subjects:
            cause = "an identifier could match other persons"
        elif sources := [each.expression for each in self.operation.request_subjects[:5]]:
            cause = f"it names no person in {' or '.join(sources)}"
        else:
            cause = "it names no person"
        return f"The call is a search because {cause}"

    def _check_patch(self, parsed: ParsedRequest) -> None:
        content_type = dict(parsed.call.headers).get("content-type", "").lower()
        if parsed.call.method != "PATCH" and "json-patch" not in content_type:
            return
        text = unescape_json(parsed.body.replace(b"\0", b"").decode("latin-1"))
        if match := _READING_PATCH.search(text):
            raise CallRefused(
                "field-not-granted",
                f"the patch operation {match[1]} could reveal a withheld field; use add, replace "
                f"and remove. {self.suggest_amendment(f'--field {self.withheld_fields[0].name}')}",
            )

    def _check_query(self, query: str) -> None:
        operation = self.operation
        granted = _index_by_member(f for f in operation.response_fields if f.name in self.fields)
        withheld = _index_by_member(self.withheld_fields)
        subject_parameters = {each.expression for each in operation.request_subjects}
        for name, encoded in split_query(query):
            value = percent_decode(encoded.replace("+", " "))
            if name == "$filter":
                value = re.sub("'[^']*'", "''", value)  # OData's string literals are data.
            # The value of a filter on a granted field is data, even if it reads like a name.
            is_filter = fold_name(name) in granted and not _EXPRESSION_PARAMETER.search(name)
            text = name if is_filter else f"{name}={value}"
            is_paging = is_count_or_offset(name, value) and "total" not in name.lower()
            if name in subject_parameters or is_paging:
                continue
            if _FIELD_SELECTION.fullmatch(text):
                continue
            for word in map(fold_name, re.findall(r"[^\W_]+(?:[_-][^\W_]+)*", text)):
                stems = [word[: m.start()] + word[m.end() :] for m in _OPERATOR.finditer(word)]
                field = next((withheld[each] for each in (word, *stems) if each in withheld), None)
                if field is not None and (word in withheld or word not in granted):
                    raise CallRefused(
                        "field-not-granted",
                        f"the parameter {name} refers to {field}, which the grant withholds. "
                        + self.suggest_amendment(f"--field {field}"),
                    )


def _index_by_member(fields: Iterable[ResponseField]) -> dict[str, str]:
    """Return the names of response fields, by the folded names of the members that they select."""
    return {
        fold_name(member.strip("_$@")): field.name
        for field in fields
        for member in list_selected_members(field.path)
    }
