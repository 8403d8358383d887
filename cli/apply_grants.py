"""Plans what `concordat apply` does with a grant request.

1. A file is the whole request: a term that it omits has its default.
2. Terms that were approved in part are no difference, also after a renewal.
3. A validity period is requested once. The passing of time renews nothing, and no file undoes a
   renewal.
4. What somebody has refused, retracted or withdrawn is not requested again with the same terms,
   nor what was revoked with any terms, unless the user names that grant. It stays a difference.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import msgspec
from msgspec.structs import replace

from cli.api_bodies import GrantRequestBody
from cli.apply_steps import Action, Refused, Step, Write, check_dry_run
from cli.client import Client
from cli.grant_comparison import (
    OPEN_STATUSES,
    Comparison,
    GrantName,
    build_terms,
    get_last_request,
    get_time_ms,
    has_period,
    is_live,
)
from cli.grant_text import format_next_action, format_status, parse_terms
from common.i18n import Language
from common.terms.grant_changes import has_same_terms
from common.terms.grants import LIMITS_RESET, GrantDescriber
from common.terms.rows import Row
from contracts.application_grants import DISTINGUISHING_TERMS
from contracts.catalogue import Dataset
from contracts.grants import DISCLOSURE_FIELDS, GrantRequest
from ledger.timestamps import format_end

_PERIOD_MEMBERS = ("valid_from_ms", "valid_until_ms", "valid_for_ms")
_FIXED_TERMS = ("legal_basis", *DISCLOSURE_FIELDS)
_ENDING_CODES = ("dataset-withdrawn", "department-retired")


def _would_be_ambiguous(terms: GrantRequest, ended: dict[str, Any]) -> bool:
    """Return True if an ended namesake would keep an application from using new terms."""
    other = parse_terms(ended)
    return (
        (ended["status"] == "revoked" or ended["exchanges"] > 0)
        and not set(terms.applications).isdisjoint(other.applications)
        and any(getattr(terms, name) != getattr(other, name) for name in DISTINGUISHING_TERMS)
    )


@dataclass(kw_only=True)
class GrantPlanner:
    """Plans one grant request.

    Attributes:
        grants: The consumer's grants with this request's name, oldest first.
        again: The IDs of the grants whose terms the user wants to request again.
    """

    client: Client
    consumer: str
    body: GrantRequestBody
    dataset: Dataset
    grants: Sequence[dict[str, Any]]
    again: Collection[str]

    def plan(self) -> Step:
        """Return the step, which the node has checked if it writes anything.

        Raises:
            Refused: The node would refuse the request or the amendment.
        """
        try:
            terms = build_terms(self.body, self.dataset)
        except msgspec.ValidationError as error:
            check_dry_run(self.client.post("/v1/grants", self._request_body, dry_run=True))
            raise Refused(str(error)) from None
        if not self.grants:
            return self._create(terms)
        if len(self._live) > 1:
            ids = ", ".join(grant["grant_id"][:16] for grant in self._live)
            return self._block(
                f"the grants {ids} all have this name. Give them different descriptions "
                "with `concordat grant amend`."
            )
        if self._grant["status"] not in OPEN_STATUSES:
            return self._plan_closed(terms)
        if self._grant["denial_code"] in _ENDING_CODES:
            return self._block(f"it is {format_status(self._grant)}. Remove it from the files.")
        if self._grant["status"] == "suspended":
            return self._block(f"{self._describe_decision()} Ask them to resume it.")
        return self._plan_open()

    @cached_property
    def _live(self) -> list[dict[str, Any]]:
        return [grant for grant in self.grants if is_live(grant)]

    @property
    def _grant(self) -> dict[str, Any]:
        return (self._live or self.grants)[-1]

    @property
    def _short_id(self) -> str:
        return str(self._grant["grant_id"][:16])

    @cached_property
    def _comparison(self) -> Comparison:
        return Comparison(self.client, self._grant, self.body, self.dataset)

    @property
    def _request_body(self) -> dict[str, Any]:
        return self.body.model_dump(exclude_defaults=True)  # an older node may not know a member

    def _plan_closed(self, terms: GrantRequest) -> Step:
        if self._grant["grant_id"] in self.again:
            return self._create(terms)
        versions, compared = self._comparison.versions, self._comparison.terms
        known = [terms for each in versions for terms in (each.requested, each.allowed)]
        has_terms = any(has_same_terms(compared, each) for each in known)
        is_known = has_terms and any(has_period(each, self.body) for each in known)
        if not is_known and self._grant["status"] != "revoked":
            return self._create(terms)
        return self._block(
            f"{self._describe_decision()} Remove it from the files, or request it anew with "
            f"--request-again {self._short_id}."
        )

    def _plan_open(self) -> Step:
        comparison = self._comparison
        if comparison.has_terms and comparison.has_period:
            return self._keep()
        terms, latest = comparison.terms, comparison.latest
        period = self.body.model_dump(include={*_PERIOD_MEMBERS}, exclude_none=True)
        if comparison.has_period:
            period = {"valid_until_ms": max(latest.valid_until_ms, self.body.valid_until_ms or 0)}
        elif "valid_for_ms" not in period:
            period.setdefault("valid_until_ms", latest.valid_until_ms)
        terms = replace(terms, valid_until_ms=period.get("valid_until_ms", terms.valid_until_ms))
        if period.keys() == {"valid_until_ms"}:  # the node chooses the start
            is_renewal = terms.valid_until_ms > latest.valid_until_ms
            from_ms = get_time_ms() if is_renewal else min(latest.valid_from_ms, get_time_ms())
            terms = replace(terms, valid_from_ms=from_ms)
        rows = self._list_rows(terms, latest)
        if obstacle := self._find_obstacle(terms, latest):
            return self._block(obstacle, rows)
        return self._amend(terms, latest, period, rows)

    def _find_obstacle(self, terms: GrantRequest, latest: GrantRequest) -> str | None:
        """Describe why an amendment needs a person's decision, or return None."""
        versions, is_old_period = self._comparison.versions, self._comparison.has_period
        if (pending := self._grant["pending"]) is not None:
            if self._grant["next_action"] is None:
                return (
                    f"version {pending['version']} can no longer be approved. Run "
                    f"`concordat grant retract {self._short_id}`, and apply again."
                )
            return (
                f"version {pending['version']} has other terms, and awaits a decision. Apply "
                f"again afterwards, or first run `concordat grant retract {self._short_id}`."
            )
        if is_old_period and not self._live:
            return self._describe_expiry()
        if latest.valid_from_ms > max(get_time_ms(), self._grant["decided"]["time_ms"]):
            return "it has not started yet, and an amendment would start it now. Apply it later."
        is_renewed = latest.valid_until_ms > versions[0].requested.valid_until_ms
        if is_renewed and terms.valid_until_ms < latest.valid_until_ms:
            return (
                "this would undo a renewal. Correct the file's validity period, or shorten the "
                f"grant with `concordat grant amend {self._short_id}`."
            )
        for version in reversed(versions):
            is_same = has_same_terms(terms, version.requested) and (
                version.requested.valid_until_ms <= latest.valid_until_ms
                if is_old_period
                else has_period(version.requested, self.body)
            )
            if is_same and version.rejection and self._grant["grant_id"] not in self.again:
                return (
                    f"{version.rejection}. Change the file, or ask again with "
                    f"--request-again {self._short_id}."
                )
            if is_same:
                break
        return None

    def _keep(self) -> Step:
        grant = self._grant
        if not self._live:
            return self._block(self._describe_expiry())
        notes = [format_next_action(grant["next_action"], self.client.zone)]
        if grant["status"] == "approved" and not grant["allows_exchange"]:
            notes.append(format_status(grant))
        if grant["pending"] is None:
            current = self._comparison.latest
            requested = parse_terms(get_last_request(grant))
            requested = replace(requested, deferred_until_ms=current.deferred_until_ms)
            rows = self._list_rows(current, requested)
            if rows or not has_same_terms(self._comparison.terms, current):
                notes.append("approved in part")
            notes += (f"{row.label}: {row.text}" for row in rows)
            if self.body.valid_until_ms not in (None, current.valid_until_ms):
                notes.append(f"valid until {self._format_end()}, unlike in the file")
        return self._step("unchanged", note="; ".join(filter(None, notes)))

    def _create(self, terms: GrantRequest) -> Step:
        for grant in self.grants:
            if _would_be_ambiguous(terms, grant):
                return self._block(
                    f"requests could not tell it from the ended grant {grant['grant_id'][:16]}, "
                    "which has other terms. Give it another description."
                )
        earlier = [grant["grant_id"] for grant in self.grants]
        write = Write("POST", "/v1/grants", self._request_body, basis=earlier)
        note = f"{self._describe_decision()} This is a new request." if earlier else ""
        step = self._check("create", write, self._list_rows(terms, None), note)
        step.grant_id = None
        return step

    def _amend(
        self, terms: GrantRequest, current: GrantRequest, period: dict[str, int], rows: list[Row]
    ) -> Step:
        if fixed := [
            name for name in _FIXED_TERMS if getattr(terms, name) != getattr(current, name)
        ]:
            raise Refused(
                f"{' and '.join(fixed)} cannot be amended. Request a new grant under another "
                "description."
            )
        # The node keeps the terms that an amendment omits, so a default must be spelled out.
        complete = self.body.model_dump(exclude={*_PERIOD_MEMBERS})
        complete["modes"] = list(terms.modes)
        body: dict[str, Any] = {
            name: [] if value is None else value
            for name, value in complete.items()
            if GrantRequestBody.model_fields[name].is_required()
            or getattr(terms, name) != getattr(current, name)
        }
        path = f"/v1/grants/{self._grant['grant_id']}/amend"
        write = Write("POST", path, body | period, basis=len(self._comparison.versions))
        return self._check("change", write, rows, LIMITS_RESET)

    def _check(self, action: Action, write: Write, rows: list[Row], note: str) -> Step:
        result = self.client.write(write.method, write.path, write.body, dry_run=True)
        check_dry_run(result)
        warnings = list(result.get("warnings", ()))
        return self._step(action, rows=rows, note=note, write=write, warnings=warnings)

    def _block(self, note: str, rows: Sequence[Row] = ()) -> Step:
        return self._step("blocked", note=note, rows=rows)

    def _step(self, action: Action, **details: Any) -> Step:
        name, grant_id = str(GrantName.of(self.body)), self.grants and self._grant["grant_id"]
        return Step(kind="grant", name=name, action=action, grant_id=grant_id or None, **details)

    def _list_rows(self, terms: GrantRequest, current: GrantRequest | None) -> list[Row]:
        """Return the terms that differ from `current`, or all but those in the grant's name."""
        describer = GrantDescriber(
            language=Language("en", self.client.zone), consumer=self.consumer
        )
        # What data subjects see depends on their portal, of which only the grant will know.
        hidden = ("Dataset", "Provider", "Consumer", "Data subjects see")
        rows = [
            row
            for row in describer.list_rows(terms, current=current)
            if row.label not in hidden and not row.is_warning and (row.changes or current is None)
        ]
        if terms.disclosure != (current.disclosure if current else "open"):
            rows.append(Row("Disclosure", terms.disclosure))
        return rows

    def _describe_decision(self) -> str:
        grant = self._grant
        department = ", ".join(grant["suspended_by"]) or grant["decided"]["department"]
        reason = grant["reason"].rstrip(".")
        return f"grant {self._short_id} was {grant['status']} by {department}: {reason}."

    def _describe_expiry(self) -> str:
        if self._grant["pending"] is not None:
            remedy = f"Run `concordat grant retract {self._short_id}`, and apply again."
        else:
            remedy = (
                "Remove it from the files, give it a later valid_until_ms, or run "
                f"`concordat grant amend {self._short_id} --days DAYS`."
            )
        return f"it expired at {self._format_end()}. {remedy}"

    def _format_end(self) -> str:
        return format_end(self._grant["valid_until_ms"], self.client.zone)
