"""Automatically maintains the grants under which the portal requests access logs.

Once governance approves a portal, each department with personal data publishes `access-log`. The
portal's node requests a grant on it, and the department's node approves it, without involving a
steward. A steward can revoke that grant like any other; data subjects then see that the department
refuses, and a steward decides the portal's next request (`contracts.policy_pauses`).

All of this continues for a suspended department whose access log stays in service.
"""

from collections.abc import Iterator
from itertools import islice

import structlog

from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET, DatasetOffer, get_dataset, parse_dataset
from contracts.consortium import (
    find_access_log_refusal,
    find_inactive_department_refusal,
    get_setting,
)
from contracts.grants import Grant, GrantApprove, GrantRequest, get_grant
from contracts.issuers import get_portal
from contracts.limits import Limits
from contracts.policy_pauses import needs_steward
from contracts.state import View, consumer_grants_list, dataset_key
from contracts.vocabularies import SUBJECT_ACCESS_TERMS
from ledger.codec import Format, encode
from ledger.store_keys import LIST_ITEM, hash_key, prefix_end, state_key
from node.gateway.exchange.batcher import TIMEOUT_S
from node.privacy.access_logs.access_log import DESCRIPTION
from node.replication.credentials.record_signer import RecordSigner, UnsignedRecord
from node.replication.replica import ports
from node.replication.runtime.node import Node
from node.system.periodic import run_periodically

POLL_INTERVAL_S = 10.0
"""Interval at which the ledger is polled."""

RENEW_BEFORE_MS = 30 * DAY_MS
"""How long before a grant expires the portal requests the next one."""

VALIDITY_MS_MAX = 5 * 365 * DAY_MS
"""Maximum validity of the portal's grant. The consortium may set a lower limit."""

RECENT_GRANTS_MAX = 16
"""Number of the portal's newest grants to check. Its nodes may request several concurrently."""

MANUAL_STATUSES = ("refused", "revoked", "suspended", "withdrawn")
"""Grant statuses that result from a person's decision, which the node never overrides."""

log = structlog.get_logger("concordat.exchange")


class PortalGrantManager:
    """Publishes a department's access log dataset, and requests and approves its grants."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author
        self._last_error = ""

    async def run(self) -> None:
        """Call `reconcile` every `POLL_INTERVAL_S`."""
        await run_periodically(self.reconcile, interval_s=POLL_INTERVAL_S)

    async def reconcile(self) -> None:
        """Publish, approve and request whatever the portal is missing."""
        view, department = self._node.view(), self._author.department
        portal = get_portal(view).department
        if portal is None:
            return
        if find_access_log_refusal(view, department) is not None:
            return
        if get_dataset(view, department, ACCESS_LOG_DATASET) is None and self._has_personal_data():
            offer = DatasetOffer(ACCESS_LOG_DATASET, "personal", "conditional", True)
            await self._submit("dataset.publish", offer, document=encode(DESCRIPTION))
        list_key = consumer_grants_list(portal, department, ACCESS_LOG_DATASET)
        for grant in islice(iter_grants(self._node, list_key), RECENT_GRANTS_MAX):
            if grant.status != "requested" or grant.pending is None or self._has_lapsed(grant):
                continue
            # Under a deferred grant, people would not see who read their log.
            if grant.request.disclosure != "deferred" and not needs_steward(
                self._node.view(), grant
            ):
                await self._submit("grant.approve", GrantApprove(grant.grant_id, 1))
        if department != portal or find_inactive_department_refusal(view, portal) is not None:
            return
        for provider in view.read_members():
            if find_access_log_refusal(view, provider) is not None:
                continue
            dataset = get_dataset(view, provider, ACCESS_LOG_DATASET)
            if dataset is not None and dataset.status == "offered" and self._needs_grant(provider):
                await self._submit("grant.request", self._build_request(view, provider))

    def _has_personal_data(self) -> bool:
        """Return True if this department has published a dataset with a subject field."""
        prefix = state_key(dataset_key(self._author.department, ""))
        entries = self._node.store.scan(prefix, prefix_end(prefix))
        return any(parse_dataset(value).subject_field is not None for _, value in entries)

    def _needs_grant(self, provider: str) -> bool:
        grant = latest_portal_grant(self._node, self._author.department, provider)
        if grant is None:
            return True
        if grant.status == "requested":
            return self._has_lapsed(grant)
        renewal_ms = self._node.ledger_clock.now_ms() + RENEW_BEFORE_MS
        return grant.status not in MANUAL_STATUSES and grant.request.valid_until_ms <= renewal_ms

    def _has_lapsed(self, grant: Grant) -> bool:
        """Return True if a request can no longer be approved, as after a long suspension."""
        return grant.request.valid_until_ms <= self._node.ledger_clock.now_ms()

    def _build_request(self, view: View, provider: str) -> GrantRequest:
        now_ms = self._node.ledger_clock.now_ms()
        purpose, legal_basis = SUBJECT_ACCESS_TERMS
        return GrantRequest(
            provider=provider,
            dataset=ACCESS_LOG_DATASET,
            fields=tuple(sorted(each.name for each in DESCRIPTION.fields)),
            purpose=purpose,
            description="",  # so that pages show the purpose in the reader's language
            legal_basis=legal_basis,
            legal_reference="",
            valid_from_ms=now_ms,
            valid_until_ms=now_ms
            + min(VALIDITY_MS_MAX, get_setting(view, "grant-validity-max-ms")),
            limits=Limits(),
            onward=False,
            disclosure="folded",
        )

    async def _submit(self, kind: str, body: Format, *, document: bytes | None = None) -> None:
        """Submit a record. A rejection is only logged: another node may have been first."""
        record = self._author.build(
            UnsignedRecord(kind, body, "node", document=document)
        ).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        error = "" if isinstance(outcome, ports.Accepted) else f"{kind}: {outcome}"
        if error and error != self._last_error:
            log.warning("cannot record portal grant setup", error=error)
        self._last_error = error


def latest_portal_grant(node: Node, portal: str, provider: str) -> Grant | None:
    """Return the portal's newest grant on a provider's access log, or None."""
    list_key = consumer_grants_list(portal, provider, ACCESS_LOG_DATASET)
    return next(iter_grants(node, list_key), None)


def iter_grants(node: Node, list_key: bytes) -> Iterator[Grant]:
    """Yield the grants in a list on the ledger, newest first."""
    view, prefix = node.view(), LIST_ITEM + hash_key(list_key)
    for _, grant_id in node.store.scan(prefix, prefix_end(prefix), reverse=True):
        grant = get_grant(view, grant_id)
        assert grant is not None, "a listed grant is in the state"
        yield grant
