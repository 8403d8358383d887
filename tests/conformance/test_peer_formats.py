"""Everything that a node sends to another is encoded for the rules version in force."""

import ast
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import pytest
from msgspec import inspect
from support.paths import PROJECT
from support.peer_formats import (
    JSON_PEER_FORMATS,
    PEER_FORMATS,
    SEALED_PEER_FORMATS,
    list_classes,
    walk_type,
)

from ledger.codec import Decoder

pytestmark = pytest.mark.slow

RPC_NAMES = {"network", "call_node", "call_department", "add_rpc_handlers", "ResponsePart"}
"""A module that uses one of these makes or serves calls."""

SENDER_NAMES = RPC_NAMES | {"RpcError", "Batcher"} | {each.__name__ for each in PEER_FORMATS}

PLAIN_ENCODINGS = {
    # Sealed formats.
    "gateway.exchange.provider.call_adapter: encode(released.head)",
    "gateway.exchange.spool: encode(Chunk(names, tuple(buffered)))",
    "privacy.usage_index.tree: encode(value)",
    "privacy.usage_index.tree: encode(IndexEntry(key, entry.accesses.append(items)))",
    "privacy.usage_index.tree: encode(terms)",
    "replication.peers.frames: encode(value)",
    "replication.replica.raft: encode(Entry(self._last_time_ms, step, records))",
    "replication.sync.block_fetcher: encode(response)",
    "replication.sync.block_fetcher: encode(request)",
    # JSON (`JSON_PEER_FORMATS`).
    "admin.founding.channel: json.encode(request)",
    "admin.founding.channel: json.encode(response)",
    "admin.server.drain: json.encode(status)",
    "admin.server.token_replicator: json.encode(endings)",
    "web.health.runtime_checks: json.encode(response, enc_hook=str)",
    "web.health.siblings: json.encode(self._list_copies())",
    # Not sent to a peer.
    "gateway.exchange.consumer.acknowledger: encode((each.item, each.grant_id))",
    "gateway.exchange.consumer.idempotency_store: encode(entry)",
    "gateway.exchange.external.bulk: encode(self._kind)",
    "gateway.exchange.external.bulk: encode(self._author.department)",
    "gateway.exchange.external.bulk: encode(ACTOR)",
    "gateway.exchange.external.bulk_journal: encode(item)",
    "gateway.exchange.vault.access_table: encode(value)",
    "gateway.exchange.vault.access_table: encode(row)",
    "gateway.exchange.vault.entries: encode(entry)",
    "gateway.exchange.vault.exchange_tags: encode(tags)",
    "gateway.exchange.vault.grant_usage: encode(())",
    "gateway.exchange.vault.grant_usage: encode(merged)",
    "gateway.exchange.vault.sealed_copies: encode((node_id, key))",
    "gateway.exchange.vault.sealed_copies: encode(cursor)",
    "gateway.exchange.sealed_copies.sealing: encode((opening.blinding, tuple(extra), padded))",
    "gateway.sources.http_reader: json.Encoder(decimal_format='number')",
    "privacy.access_logs.access_history: encode(log)",
    "privacy.consent.store: json.encode(find_signing_key(signed.id_token, self._issuer_keys).as",
    "privacy.consent.store: encode(stored)",
    "privacy.usage_index.tree: encode(_Staging(number + 1))",
    "privacy.usage_index.tree: encode(progress)",
    "privacy.usage_index.tree: encode(replace(staging, merged_until=store_key))",
    "replication.replica.cosigning: encode(signed)",
    "replication.replica.raft: msgpack.Encoder()",
    "replication.replica.rollback_guard: encode(self.response_for(peer))",
    "replication.sync.block_fetcher: json.encode(members)",
    "web.console.seals: encode(grant)",
    "web.console.seals: encode(receipt)",
    "web.console.views.my_data_consents: msgpack.encode(decision)",
    "web.handlers.my_data: encode(result.response)",
    "web.health.siblings: json.encode(histories)",
    "web.http.routes.consents: encode(ConsentTerms(**values))",
    "web.http.routes.proofs: json.encode(proofs)",
    "web.http.routes.records: encode(pairs)",
}
"""The places near peers that need not use `encode_for_peer`, cut to 90 characters."""


def iter_modules(names: set[str]) -> Iterator[tuple[str, ast.Module]]:
    """Yield the node's modules that define or use one of these names."""
    for path in sorted((PROJECT / "node").rglob("*.py")):
        tree = ast.parse(path.read_text(encoding="utf-8"))
        used = {getattr(n, field, None) for n in ast.walk(tree) for field in ("id", "attr", "name")}
        if used & names:
            yield ".".join(path.relative_to(PROJECT).with_suffix("").parts), tree


def find_plain_encodings(tree: ast.Module) -> Iterator[str]:
    """Yield the source of each use of `ledger.codec.encode` or of an encoder of msgspec."""
    calls = {each.func: each for each in ast.walk(tree) if isinstance(each, ast.Call)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Name | ast.Attribute):
            *qualifiers, name = ast.unparse(node).split(".")
            is_codec = not qualifiers or qualifiers[-1] in ("codec", "msgpack", "json")
            if is_codec and name in ("encode", "Encoder"):
                yield ast.unparse(calls.get(node, node))


def test_senders_encode_for_the_rules_in_force() -> None:
    found = {
        f"{module.removeprefix('node.')}: {source.replace('msgspec.', '')}"[:90]
        for module, tree in iter_modules(SENDER_NAMES)
        for source in find_plain_encodings(tree)
    }
    assert not found - PLAIN_ENCODINGS, (
        "Use `encode_for_peer(value, node.rules)`, or a node of the previous release cannot read "
        "a field that is added later. If no other node reads it, add it to PLAIN_ENCODINGS."
    )
    assert not PLAIN_ENCODINGS - found, "Remove these from PLAIN_ENCODINGS."


@pytest.mark.parametrize(
    "source",
    [
        "encode(value)",
        "codec.encode(value)",
        "map(encode, values)",
        "msgpack.encode(value)",
        "msgspec.msgpack.Encoder().encode(value)",
    ],
)
def test_plain_encoding_is_found(source: str) -> None:
    assert list(find_plain_encodings(ast.parse(source)))


def test_every_format_that_calls_decode_is_listed() -> None:
    unlisted = {
        name
        for module, _ in iter_modules(RPC_NAMES)
        for name, value in vars(import_module(module)).items()
        if isinstance(value, Decoder) and not list_classes(value._decoder.type) <= PEER_FORMATS
    }
    assert not unlisted, "Add what peers send to tests/support/peer_formats.py."


def test_sealed_peer_formats_are_not_extended() -> None:
    extended = [
        each.__name__
        for each in SEALED_PEER_FORMATS
        if getattr(each, "later", ())
        or getattr(each, "later_values", {})
        or getattr(each, "since", 1) > 1
    ]
    assert not extended, "These formats are sealed. Add a new message or RPC method instead."


def test_json_formats_stay_readable_in_both_directions() -> None:
    """A new member needs a default, and a new value of an enumeration needs a new member."""
    demands = {}
    for cls in JSON_PEER_FORMATS:
        info: Any = inspect.type_info(cls)
        if cls.__module__.startswith("node."):  # the others belong to the genesis file
            assert not isinstance(info, inspect.NamedTupleType), cls
            assert not getattr(info, "array_like", False), cls
            assert not getattr(info, "forbid_unknown_fields", False), cls
            literals = (each for each in walk_type(info) if isinstance(each, inspect.LiteralType))
            values = sorted(value for each in literals for value in each.values)
            required = [field.name for field in info.fields if field.required]
            demands[cls.__name__] = (" ".join(required), " ".join(values))

    assert demands == {
        "DrainStatus": ("is_leader exchanges refusal", ""),
        "Edition": ("digest since_ms", ""),
        "FileCopy": ("path digest", ""),
        "HealthCheck": ("name state text", "failed ok warning"),
        "HealthResponse": (
            "time_ms checks",
            "behind cannot-sign cut-off failed maintenance ok unreachable warning",
        ),
        "History": ("", ""),
        "VoterReport": ("", "behind cannot-sign cut-off maintenance unreachable"),
        "Request": ("enrolment", ""),
        "Response": ("", "different-keys unexpected-name"),
    }, "Older nodes cannot read this change. Add a member with a default instead."
