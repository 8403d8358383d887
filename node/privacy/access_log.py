"""The way in which a department shows people the uses of their data.

A person looks through the portal of a department that ballots named (`contracts.issuers`). The
portal's node asks each provider for the dataset `uses-of-data`, with her sign-in. That is an
exchange like any other: it needs a grant, and leaves a receipt, which she sees at her next look.

    portal ── sign-in ──> provider    checks the sign-in, proves all uses in its newest index
       └───── sign-in ──> consumers   say the case, and whether an official asked (`TOLD`)

Nobody computes anything about deferred uses: no index has them.
"""

import asyncio
import base64
from collections.abc import AsyncIterator, Generator, Sequence
from contextlib import closing
from typing import Annotated, Any

from anyio import CapacityLimiter
from msgspec import Meta

from audit.usage_index import (
    PersonsUses,
    ShownUses,
    UnderGrant,
    persons_uses,
    proven_uses,
    receipt_of,
)
from contracts.catalogue import PEOPLES_USES, Description, Field, Query, SourceField
from contracts.consortium import speaks_for
from contracts.exchanges import SIGN_IN_MAX, ExchangeRequest
from contracts.grants import grant
from contracts.usage_index import COVERED, disclosed
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed
from ledger.store_keys import Get, read_number
from ledger.types import Hash, Identifier, NodeId
from ledger.vrf import VrfKey
from node.errors import Unavailable
from node.exchange.errors import SignInRefused
from node.exchange.openings import people_named
from node.exchange.subject_tags import TagKeys
from node.exchange.vault import ConsumerEntry, ProviderEntry, Vault
from node.peers.rpc import Part, RpcError
from node.privacy.id_token import LookupRateLimiter, VerifiedSubject, signed_in
from node.privacy.usage_index import UsageIndexer
from node.runtime.node import Node
from node.sources.base import Column, Row, Source, SourceUnavailable
from node.system.threads import in_thread

DESCRIPTION = Description(
    title="Uses of people's data",
    description="Shows people who used their data here. It answers only the person who has signed "
    "in, or who represents her.",
    fields=(
        Field("part", "text", "a part of the list with its proofs"),
        Field("person", "text", "the person's identifier"),
    ),
    subject_field="person",
)
"""The dataset that a department publishes for it."""

TOLD = "told-uses"
"""The method: takes UseDetailsRequest. Returns what this department knows of its own requests."""

TOLD_MAX = 1_000
"""Limit of the exchanges about which one question asks."""

TOLD_BYTES_MAX = 1024 * 1024
"""Limit of the answer, in bytes."""

FIELDS_MAX = 2_000
"""Uses for which one answer says what was asked: the newest ones under each grant."""

PART_CHARACTERS = 48 * 1024
"""Characters of the list in one row. A shorter part is filled up with spaces, because the receipt
tells everybody the answer's size. So most people's answers have the step of 50,000 bytes."""


class UseDetailsRequest(Format, frozen=True):
    """Body of the RPC `told-uses`. portal: the department that asks. sign_in: the ID token."""

    portal: Identifier
    sign_in: Annotated[str, Meta(max_length=SIGN_IN_MAX)]
    exchange_ids: Annotated[tuple[Hash, ...], Meta(max_length=TOLD_MAX)]


class UseDetails(Format, frozen=True):
    """A consumer's statement about an exchange that it asked for.

    by_official: whether an official acted, not a program by itself. failed: whether it got nothing.
    """

    case: str
    by_official: bool
    failed: bool


TOLD_WANTED: Decoder[UseDetailsRequest] = Decoder(
    UseDetailsRequest, what="question", bytes_max=64 * 1024
)
TOLD_ANSWER: Decoder[tuple[UseDetails | None, ...]] = Decoder(
    tuple[UseDetails | None, ...], what="answer", bytes_max=TOLD_BYTES_MAX
)
SHOWN_BYTES_MAX = 64 * 1024 * 1024
"""Limit of the list that a department shows, in bytes."""

SHOWN: Decoder[ShownUses] = Decoder(ShownUses, what="uses", bytes_max=SHOWN_BYTES_MAX)


class AccessLogService:
    """The answers of one department to people.

    looks: through its own portal. proofs: its portal makes one at a time.
    """

    def __init__(
        self, *, node: Node, vault: Vault, indexing: UsageIndexer, tag_keys: TagKeys
    ) -> None:
        self._node = node
        self._vault = vault
        self._indexing = indexing
        self._tag_keys = tag_keys
        self._asked, self._told = LookupRateLimiter(), LookupRateLimiter()
        self.looks = LookupRateLimiter()
        self.proofs = CapacityLimiter(1)

    def source(self, asked: ExchangeRequest, named: frozenset[str] | None) -> Source:
        """Return the source that answers this request alone. Raises SignInRefused.

        named: the persons whom its query names.
        """
        person = self._person(asked.sign_in, asked.consumer, self._asked)
        if named != frozenset(person.identifiers):
            raise SignInRefused("sign-in-refused", "the query names another person")
        return _ShownSource(self, person.identifiers, asyncio.get_running_loop())

    async def serve(self, sender: bytes, body: bytes) -> AsyncIterator[Part]:
        """Serve `TOLD`. Raises RpcError."""
        try:
            wanted = TOLD_WANTED.decode(body)
            if not speaks_for(self._node.view(), NodeId(sender), wanted.portal):
                raise SignInRefused("sign-in-refused", f"this node does not serve {wanted.portal}")
            person = self._person(wanted.sign_in, wanted.portal, self._told)
        except Malformed as error:
            raise RpcError("malformed-request", str(error)) from None
        except SignInRefused as error:
            raise RpcError(error.code, error.detail) from None
        people = frozenset(person.identifiers)
        yield encode(tuple(await in_thread(self.told, wanted.exchange_ids, people)))

    def _person(self, token: str, portal: str, looks: LookupRateLimiter) -> VerifiedSubject:
        now_ms = self._node.clock.now_ms()
        person = signed_in(self._node.view(), token, portal=portal, now_ms=now_ms)
        wait_ms = looks.take(person.by, now_ms)
        if wait_ms:
            minutes = 1 + wait_ms // 60_000
            raise SignInRefused("looked-too-often", f"this person may look again in {minutes} min")
        return person

    def told(
        self, exchange_ids: Sequence[bytes], people: frozenset[str]
    ) -> list[UseDetails | None]:
        """Say what this department knows of its requests about a person. Blocks.

        Exchange ids are public. So of a request about others, or under a grant that is deferred
        still, it says the same as of one that it never made. This node's own clock decides that,
        because a leader may date blocks too late.
        """
        view, now_ms = self._node.view(), self._node.clock.now_ms()
        told: list[UseDetails | None] = []
        for exchange_id in exchange_ids:
            entry = self._vault.get(exchange_id)
            told.append(None)
            if not isinstance(entry, ConsumerEntry):
                continue
            known = grant(view, entry.grant_id)
            if known is None or not disclosed(known, now_ms):
                continue
            if people & people_named(view, entry):
                told[-1] = UseDetails(
                    entry.case, entry.actor != entry.app, entry.failed is not None
                )
        return told

    def shown(self, identifiers: Sequence[str], loop: asyncio.AbstractEventLoop) -> ShownUses:
        """Prove all uses of a person's data that the newest index has. Blocks.

        Raises SourceUnavailable while that is not possible.
        """
        try:
            until_ms, get = self._indexing.published()
            covered = proven_uses(get, COVERED)
            keys: dict[tuple[bytes, int], VrfKey] = {}
            for item in covered.uses:
                place, seed = (item[:32], read_number(item[32:40])), self._vault.tag_key(item[40:])
                if seed is None:
                    finding = self._tag_keys.elsewhere(*place, item[40:])
                    seed = asyncio.run_coroutine_threadsafe(finding, loop).result()
                if seed is not None:
                    keys[place] = VrfKey(seed)
            told = 1 + FIELDS_MAX // (1 + len(keys) * len(identifiers))
            with closing(self._node.store.snapshot()) as ledger:
                uses = tuple(
                    tuple(
                        self._under(ledger.get, persons_uses(get, key, *place, identifier), told)
                        for place, key in keys.items()
                    )
                    for identifier in identifiers
                )
        except (RpcError, Unavailable) as error:
            raise SourceUnavailable(str(error)) from None
        return ShownUses(until_ms, covered, tuple(identifiers), uses)

    def _under(self, ledger: Get, proven: PersonsUses, told: int) -> UnderGrant:
        """Add what the newest uses asked for. told: of how many."""
        uses = proven.shown.uses
        known = [self._asked_for(ledger, use) for use in uses[-told:]]
        older = len(uses) - len(known)
        fields = ((),) * older + tuple(each for each, _ in known)
        return UnderGrant(proven, fields, (False,) * older + tuple(each for _, each in known))

    def _asked_for(self, ledger: Get, use: bytes) -> tuple[tuple[str, ...], bool]:
        """Return the fields that an exchange asked for, and whether its query named people.

        Returns neither if this node does not know.
        """
        try:
            _, receipt = receipt_of(ledger, use)
        except Malformed:
            return (), False
        entry = self._vault.get(receipt.exchange_id)
        if not isinstance(entry, ProviderEntry):
            return (), False
        return entry.fields, bool(people_named(self._node.view(), entry))


class _ShownSource(Source):
    """The source of one answer. Its rows are parts of it, in order."""

    def __init__(
        self, showing: AccessLogService, identifiers: Sequence[str], loop: asyncio.AbstractEventLoop
    ) -> None:
        self.name = PEOPLES_USES
        self._showing = showing
        self._identifiers = identifiers
        self._loop = loop

    def stream(
        self, *, fields: Sequence[SourceField], query: Query, **limits: Any
    ) -> Generator[Row, None, None]:
        """Yield the parts of the list."""
        del query, limits
        data = encode(self._showing.shown(self._identifiers, self._loop))
        text = base64.b64encode(data).decode()
        for start in range(0, len(text), PART_CHARACTERS):
            part = text[start : start + PART_CHARACTERS].ljust(PART_CHARACTERS)
            row = {"part": part, "person": self._identifiers[0]}
            yield tuple(row[field.name] for field in fields)

    def describe(self) -> tuple[Column, ...]:
        """List the columns."""
        return tuple(Column(each.name, each.type, each.type) for each in DESCRIPTION.fields)

    def probe(self) -> None:
        """Do nothing: there is nothing to open."""

    def close(self) -> None:
        """Do nothing."""
