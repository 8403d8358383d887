"""The formats that nodes exchange, with everything that they nest.

`tests/conformance/test_peer_formats.py` checks that these sets are complete.
"""

from collections.abc import Iterator
from typing import Any

from msgspec import inspect

from consensus.messages import AnyMessage
from contracts.exchanges import ExchangeRequest, Item, SignedRequest
from contracts.request_signatures import RequestSummary
from contracts.services import ResponseHead
from contracts.usage_index import AccessTerms, IndexEntry
from contracts.usage_index_proofs import OpenedTags, VerifiableAccessLog
from node.admin.founding import channel
from node.admin.server.drain import DrainStatus
from node.gateway.exchange import messages as exchange
from node.gateway.exchange.provider.shared_usage import GrantUsage
from node.gateway.exchange.provider.subject_census import CountedTagsRequest
from node.gateway.exchange.sealed_copies import protocol as copies
from node.gateway.exchange.subject_tags import SharedKey
from node.privacy.access_logs import access_log
from node.privacy.consent.fetcher import ConsentCopy, FetchRequest
from node.privacy.consent.messages import SignedConsent, StoredConsent
from node.privacy.usage_index.builder import SharedTags
from node.replication.peers import frames
from node.replication.replica import messages as replica
from node.web.health.runtime_checks import HealthResponse
from node.web.health.siblings import FileCopy


def walk_type(info: Any) -> Iterator[Any]:
    """Yield a `msgspec.inspect` type and all types in it."""
    yield info
    parts = [field.type for field in getattr(info, "fields", ())]
    parts += [*getattr(info, "types", ()), *getattr(info, "item_types", ())]
    parts += [getattr(info, name) for name in ("type", "item_type") if hasattr(info, name)]
    for part in parts:
        yield from walk_type(part)


def list_classes(*roots: Any) -> frozenset[type]:
    """Return the structs and dataclasses that these types are or contain."""
    infos = (info for root in roots for info in walk_type(inspect.type_info(root)))
    return frozenset(info.cls for info in infos if hasattr(info, "fields"))


SEALED_PEER_FORMATS = list_classes(
    # A node needs these to reach the block at which new rules take effect.
    *(frames.Hello, frames.Goodbye, frames.Request, frames.Chunk),
    *(frames.StreamEnd, frames.ErrorResponse),
    AnyMessage,
    *(replica.PromiseRequest, replica.PromiseResponse),
    *(replica.Cosignatures, replica.CertificateRequest, replica.CertificateAnnouncement),
    *(replica.BlocksRequest, replica.CertifiedBlocks),
    # Their hashes are recomputed by others, who do not know which rules were in force.
    *(exchange.Chunk, ResponseHead, RequestSummary),
    *(IndexEntry, AccessTerms, OpenedTags, VerifiableAccessLog),
)
"""They never gain a field or a value. New content needs a new format."""

PEER_FORMATS = SEALED_PEER_FORMATS | list_classes(
    replica.PeerMessage,
    *(SignedRequest, ExchangeRequest, Item),
    *(exchange.CallEnvelope, exchange.Resume, exchange.ReleaseHeader, SharedKey),
    *(access_log.AccessDetailsRequest, access_log.AccessDetails, access_log.AccessLogResponse),
    *(SignedConsent, StoredConsent, FetchRequest, ConsentCopy, SharedTags),
    *(GrantUsage, CountedTagsRequest),
    *(copies.Deposit, copies.DepositResponse, copies.Fetch, copies.FetchResponse),
)
"""Those that are not sealed are sent with `ledger.codec.encode_for_peer`."""

JSON_PEER_FORMATS = list_classes(
    HealthResponse, FileCopy, DrainStatus, channel.Request, channel.Response
)
"""Diagnostics and the founding channel, which work without a ledger and so without its rules.

Receivers ignore unknown members. A new member must be optional, and enumerations never grow.
"""
