"""The grants by which portals ask for the uses of people's data. No steward has to think of them.

Once ballots name a portal, each department with data about people publishes `uses-of-data`. The
portal's node requests a grant on it, and the department's node approves it. A steward can revoke
that grant like any other: then people see that this department refuses.
"""

from collections.abc import Iterator
from itertools import islice

import structlog

from contracts.catalogue import PEOPLES_USES, DatasetOffer, dataset, parse_dataset
from contracts.consortium import departments_in_force, setting
from contracts.grants import Grant, GrantApprove, GrantRequest, grant
from contracts.issuers import portals
from contracts.limits import Limits
from contracts.state import View, dataset_key, held_list
from contracts.vocabularies import ACCESS
from ledger.codec import Format, encode
from ledger.store_keys import LIST_ITEM, place_of, state_key
from node.credentials.record_signer import RecordSigner, UnsignedRecord
from node.exchange.batcher import TIMEOUT_S
from node.privacy.access_log import DESCRIPTION
from node.replica import ports
from node.runtime.node import Node
from node.system.periodic import run_periodically

LOOK_S = 10.0
"""Seconds between two looks at the ledger."""

RENEWED_MS = 30 * 86_400_000
"""Time before the end of a grant at which the portal requests the next one."""

VALID_MS = 5 * 365 * 86_400_000
"""Longest validity of a grant, in milliseconds. The consortium may allow less."""

READ_MAX = 16
"""Newest grants of a portal that a look reads. Its nodes may request several at once."""

DECIDED = ("refused", "revoked", "suspended", "withdrawn")
"""Statuses that people have given a grant. The node leaves them as they are."""

log = structlog.get_logger("concordat.exchange")


class Portals:
    """Publishes, requests and approves for one department all that portals need."""

    def __init__(self, *, node: Node, author: RecordSigner) -> None:
        self._node = node
        self._author = author
        self._told = ""

    async def run(self) -> None:
        """Publish, request and approve what is missing, every ten seconds."""
        await self._node.until_whole()
        await run_periodically(self.look, interval_s=LOOK_S)

    async def look(self) -> None:
        """Do the next step for each portal."""
        view, own = self._node.view(), self._author.department
        named = portals(view)
        if not named:
            return
        in_force = departments_in_force(view)
        if own not in in_force:
            return
        if dataset(view, own, PEOPLES_USES) is None and self._has_people():
            offer = DatasetOffer(PEOPLES_USES, "personal", "conditional", True)
            await self._record("dataset.publish", offer, document=encode(DESCRIPTION))
        for portal in named:  # any member may request grants, so the list of all has no limit
            held = held_list(portal, own, PEOPLES_USES)
            for known in islice(_listed(self._node, held, reverse=True), READ_MAX):
                waits = known.status == "requested" and known.pending
                # Under a deferred grant people would not see who looked at their lists.
                if waits and known.request.disclosure != "deferred":
                    await self._record("grant.approve", GrantApprove(known.grant_id))
        for provider in in_force if own in named else ():
            offered = dataset(view, provider, PEOPLES_USES)
            if offered is not None and offered.status == "offered" and self._lacks(provider):
                await self._record("grant.request", self._request(view, provider))

    def _has_people(self) -> bool:
        """Return True if this department has published data about people."""
        prefix = state_key(dataset_key(self._author.department, ""))
        found = self._node.store.scan(prefix, prefix + b"\xff")
        return any(parse_dataset(value).subject_field is not None for _, value in found)

    def _lacks(self, provider: str) -> bool:
        known = newest_access(self._node, self._author.department, provider)
        if known is None:
            return True
        soon_ms = self._node.ledger_clock.now_ms() + RENEWED_MS
        is_open = known.status not in (*DECIDED, "requested")
        return is_open and known.request.valid_until_ms <= soon_ms

    def _request(self, view: View, provider: str) -> GrantRequest:
        now_ms = self._node.ledger_clock.now_ms()
        purpose, legal_basis = ACCESS
        return GrantRequest(
            provider=provider,
            dataset=PEOPLES_USES,
            fields=tuple(sorted(each.name for each in DESCRIPTION.fields)),
            purpose=purpose,
            description="people’s access to their data",
            legal_basis=legal_basis,
            legal_reference="",
            valid_from_ms=now_ms,
            valid_until_ms=now_ms + min(VALID_MS, setting(view, "grant-validity-max-ms")),
            limits=Limits(subjects_named=True),
            onward=False,
            disclosure="folded",
        )

    async def _record(self, kind: str, body: Format, *, document: bytes | None = None) -> None:
        """Put a record on the ledger. Another node of the department may have been first."""
        record = self._author.build(
            UnsignedRecord(kind, body, "node", document=document)
        ).to_bytes()
        outcome = await self._node.submit(record, wait="certified", timeout_s=TIMEOUT_S)
        said = "" if isinstance(outcome, ports.Accepted) else f"{kind}: {outcome}"
        if said and said != self._told:
            log.warning("a step for people's portals is not recorded", why=said)
        self._told = said


def newest_access(node: Node, portal: str, provider: str) -> Grant | None:
    """Return the newest grant by which a portal asks a provider, or None."""
    return next(_listed(node, held_list(portal, provider, PEOPLES_USES), reverse=True), None)


def _listed(node: Node, list_key: bytes, *, reverse: bool = False) -> Iterator[Grant]:
    """Yield the grants of a list, in order."""
    view, items = node.view(), LIST_ITEM + place_of(list_key)
    for _, grant_id in node.store.scan(items, items + b"\xff" * 8, reverse=reverse):
        known = grant(view, grant_id)
        assert known is not None, "a listed grant is in the state"
        yield known
