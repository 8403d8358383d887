"""Every parser of untrusted bytes either succeeds or raises its documented error, on any input."""

import asyncio
import contextlib
import json
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.factories import InMemoryConsortium
from support.leveldb_ledger import dataset, grant_request

from audit.openings import OpenedGroup, Opening, RequestOpening, parse_opening
from common import leveldb_files
from consensus import messages as raft
from contracts import exchanges
from contracts.catalogue import Description, Field, QueryRefused, parse_description, parse_query
from contracts.catalogue import SourceField as SourceField
from contracts.grants import parse_grant
from contracts.registry import CONTRACTS
from contracts.state_machine import parse_candidate, parse_tip
from contracts.usage_index_proofs import AccessListProof, VerifiableAccessLog
from ledger import blocks, checkpoints, genesis, notes, records, state_tree, tree, witnesses
from ledger.checkpoints import SIGNED_CHECKPOINT
from ledger.codec import encode
from ledger.errors import Malformed
from ledger.state_tree import StateProof
from node.gateway.exchange.messages import (
    CHUNK,
    RELEASE_HEADER,
    RESUME,
    Chunk,
    ReleaseHeader,
    Resume,
)
from node.privacy.access_logs.access_log import (
    ACCESS_LOG_RESPONSE,
    DETAILS_REQUEST,
    DETAILS_RESPONSE,
    AccessDetails,
    AccessDetailsRequest,
    AccessLogResponse,
)
from node.replication.peers import frames
from node.replication.replica.messages import PEER_MESSAGE, Forward

CONSORTIUM = InMemoryConsortium()
RECORD = dataset(CONSORTIUM, "health", "table")
REQUEST = grant_request(CONSORTIUM, "housing", "health", "table")
ZERO = bytes(32)
SIGNATURES = b"\n\xe2\x80\x94 w " + b64encode(bytes(76)) + b"\n"

SAMPLES: dict[str, tuple[Callable[[bytes], Any], bytes]] = {
    "record": (records.parse_record, RECORD.to_bytes()),
    "leaf": (records.parse_leaf, RECORD.leaf_bytes),
    "any leaf": (blocks.parse_any_leaf, RECORD.leaf_bytes),
    "block header": (blocks.parse_block_header, RECORD.leaf_bytes),
    "entry": (blocks.parse_entry, encode(blocks.Entry(1, None, (RECORD.to_bytes(),)))),
    "genesis": (genesis.parse_genesis, CONSORTIUM.genesis_file.genesis_bytes),
    "genesis file": (genesis.parse_genesis_file, CONSORTIUM.genesis_file.to_json()),
    "enrolment file": (
        genesis.parse_enrolment_file,
        CONSORTIUM.enrolment_file("health").to_json(),
    ),
    "certificate": (checkpoints.parse_certificate, b""),
    "note": (notes.parse_note, b"text\n\n\xe2\x80\x94 name AAAAAAAA\n"),
    "checkpoint": (checkpoints.parse_checkpoint, b"concordat/00\n1\nAA==\nheight 1\n"),
    "witness answer": (witnesses.parse_cosignatures, SIGNATURES.strip() + b"\n"),
    "verifier key": (
        lambda data: witnesses.parse_verifier_key(data.decode("latin-1")),
        notes.verifier_key("w", notes.COSIGNATURE_TYPE, ZERO).encode(),
    ),
    "list head": (tree.parse_list_head, tree.EMPTY_LIST.append([b"a"]).to_bytes()),
    "state page": (state_tree.parse_page, b"\x00\x01\x00\x00" + bytes(64)),
    "state proof": (state_tree.parse_state_proof, b""),
    "entry bundle": (tree.parse_entries, b"\x00\x01a"),
    "tip": (parse_tip, b""),
    "grant": (parse_grant, b""),
    "description": (
        parse_description,
        encode(Description("t", "", (Field("a", "text", ""),), None)),
    ),
    "exchange item": (exchanges.parse_item, encode(exchanges.Void(ZERO, ZERO, 0, "x"))),
    "exchange request": (exchanges.parse_request, b""),
    "question about a person": (
        DETAILS_REQUEST.decode,
        encode(AccessDetailsRequest("housing", "a.b.c", (ZERO,))),
    ),
    "answer about a person": (
        DETAILS_RESPONSE.decode,
        encode((AccessDetails("A-17", "named", False), None)),
    ),
    "uses of a person's data": (
        ACCESS_LOG_RESPONSE.decode,
        encode(
            AccessLogResponse(
                VerifiableAccessLog(
                    1, 5, AccessListProof(ZERO, (), StateProof((), None)), ("ada",), ((),)
                ),
                (),
            )
        ),
    ),
    "signed request": (
        exchanges.parse_signed_request,
        encode(exchanges.SignedRequest(b"", ZERO, bytes(64))),
    ),
    "opening": (
        parse_opening,
        Opening(
            ZERO.hex(),
            ZERO.hex(),
            [OpenedGroup(["a"], [ZERO.hex()])],
            RequestOpening(["a"], "{}", ZERO.hex(), {}),
        ).to_line(),
    ),
    "answer": (CHUNK.decode, encode(Chunk(("a",), (("x",), (1,), (None,))))),
    "release": (
        RELEASE_HEADER.decode,
        encode(ReleaseHeader(ZERO, b"i", ZERO, "text/csv", 1, (ZERO,))),
    ),
    "resumption": (RESUME.decode, encode(Resume(ZERO, 1))),
    "peer message": (PEER_MESSAGE.decode, encode(Forward((RECORD.to_bytes(),)))),
    "append": (
        PEER_MESSAGE.decode,
        encode(raft.Append(1, 0, 0, (raft.LogEntry(1, 1, b"d", ZERO, bytes(64)),), 0)),
    ),
    "signed checkpoint": (SIGNED_CHECKPOINT.decode, b""),
    "hello": (frames.HELLO.decode, encode(frames.Hello(1, ZERO, ZERO, "rpc"))),
    "goodbye": (frames.GOODBYE.decode, encode(frames.Goodbye("a", "b"))),
    "request": (frames.REQUEST.decode, encode(frames.Request(1, "m", b""))),
    "chunk": (frames.CHUNK.decode, encode(frames.Chunk(1, b""))),
    "error": (frames.ERROR_RESPONSE.decode, encode(frames.ErrorResponse(1, "a", "b"))),
} | {
    f"body of {kind}": (contract.body.decode, bytes(REQUEST.header.body))
    for kind, contract in CONTRACTS.items()
}


@pytest.mark.parametrize("name", SAMPLES)
@given(data=st.data())
def test_random_and_mutated_bytes_raise_malformed_or_parse(name: str, data: st.DataObject) -> None:
    parse, sample = SAMPLES[name]
    content = bytearray(sample if sample else data.draw(st.binary(max_size=200)))
    for _ in range(data.draw(st.integers(1, 6))):
        kind = data.draw(st.sampled_from(["set", "cut", "insert", "random"]))
        place = data.draw(st.integers(0, max(0, len(content) - 1)))
        if kind == "set" and content:
            content[place] = data.draw(st.integers(0, 255))
        elif kind == "cut":
            del content[place : place + data.draw(st.integers(1, 40))]
        elif kind == "insert":
            content[place:place] = data.draw(st.binary(max_size=20))
        elif kind == "random":
            content = bytearray(data.draw(st.binary(max_size=100)))
    with contextlib.suppress(Malformed):
        parse(bytes(content))


@pytest.mark.parametrize("name", [name for name, (_, sample) in SAMPLES.items() if sample])
def test_every_truncated_sample_is_rejected_or_parses(name: str) -> None:
    parse, sample = SAMPLES[name]
    for end in range(0, len(sample), max(1, len(sample) // 200)):
        try:
            parse(sample[:end])
        except Malformed:
            continue


@given(st.binary(max_size=400))
def test_candidate_can_be_built_from_any_bytes(data: bytes) -> None:
    made = parse_candidate(data)
    assert (made.record is None) == bool(made.parse_error)


@given(st.binary(max_size=200))
def test_random_bytes_on_connection_raise_malformed_or_reach_eof(data: bytes) -> None:
    async def read() -> None:
        reader = asyncio.StreamReader()
        reader.feed_data(data)
        reader.feed_eof()
        while True:
            await frames.read_frame(reader, bytes_max=1_000)

    with pytest.raises((Malformed, asyncio.IncompleteReadError)):
        asyncio.run(read())


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=10),
    lambda inner: (
        st.lists(inner, max_size=4)
        | st.dictionaries(st.sampled_from(["where", "limit", "a", "=", "in", "<", "x"]), inner)
    ),
    max_leaves=12,
)


@given(JSON)
def test_any_json_parses_as_query_or_is_rejected(value: Any) -> None:
    fields = [SourceField("a", "text"), SourceField("x", "integer")]
    try:
        query = parse_query(json.dumps(value).encode(), fields)
    except QueryRefused:
        return
    assert all(condition.field in fields for condition in query.conditions)


@given(st.binary(max_size=400), st.binary(max_size=400))
def test_random_files_are_reported_as_corruption(log: bytes, table: bytes) -> None:
    assert list(leveldb_files.log_records(log)) is not None
    with contextlib.suppress(leveldb_files._ParseError, IndexError):
        list(leveldb_files._find_table_corruptions("t", table + bytes(48)))


def test_directory_of_random_files_is_reported_as_corruption(tmp_path: Path) -> None:
    (tmp_path / "CURRENT").write_bytes(b"MANIFEST-000001\n")
    (tmp_path / "MANIFEST-000001").write_bytes(bytes(range(256)))
    assert [damage.file for damage in leveldb_files.find_corruptions(tmp_path)] == [
        "MANIFEST-000001"
    ]
    (tmp_path / "CURRENT").write_bytes(b"../../etc/passwd\n")
    assert [damage.file for damage in leveldb_files.find_corruptions(tmp_path)] == ["CURRENT"]
