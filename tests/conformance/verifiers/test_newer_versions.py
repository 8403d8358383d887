"""All three verifiers call the proofs of later versions newer, and still reject forgeries.

A later version is simulated by extending the formats in every way that the specification allows,
and having the voters certify the result.
"""

import base64
import json
import tracemalloc
from collections.abc import Callable, Iterator
from copy import deepcopy
from pathlib import Path
from typing import Any

import concordat_client
import msgpack
import pytest
from click.testing import CliRunner
from concordat_client import formats, receipts
from concordat_client.bundles import check_bundle, encode_document
from msgspec import inspect
from msgspec.structs import replace
from support.browser_verifier import verify_in_browser
from support.paths import PROJECT

from audit.proofs import format as files
from audit.proofs.verify import check_proof
from cli.main import main as concordat
from conformance.vectors.proof_files import golden_proofs
from conformance.verifiers.forged_proofs import ForgedBlock
from conformance.verifiers.forged_values import (
    ACT,
    CITY,
    CONSORTIUM,
    HEADER,
    LINE,
    RECEIPT,
    forge_grant_proof,
    forge_receipt_proof,
    forge_receipts_header_proof,
    forge_record_proof,
    full_grant,
)
from contracts import grants
from contracts.catalogue import Dataset
from contracts.exchanges import Item, Receipt, Receipts
from contracts.registry import CONTRACTS
from contracts.row_filters import RowCondition
from ledger.attachments import items_root
from ledger.blocks import BlockHeader
from ledger.codec import Decoder, encode
from ledger.errors import NewerVersion
from ledger.genesis import Genesis, fingerprint, parse_genesis_file
from ledger.records import RecordHeader, RecordLeaf, record_bytes
from ledger.store_keys import record_id
from ledger.tree import leaf_hash

BROWSER = PROJECT / "client" / "concordat_client" / "browser"
GENESIS = CITY.genesis.to_json()
PROOFS = golden_proofs()
COMMON_KINDS = ("record", "receipt", "grant", "bundle")
"""The statements that all three verifiers support."""


def get_verdicts(proofs: list[bytes], genesis: bytes = GENESIS) -> set[str]:
    """Return the distinct verdicts of the auditor, the Python client and the browser."""
    assert proofs
    verdicts = set()
    verifiers: list[Callable[[bytes], object]] = [
        lambda proof: check_proof(proof, parse_genesis_file(genesis)),
        lambda proof: concordat_client.check_proof(proof, genesis),
    ]
    for verify in verifiers:
        for proof in proofs:
            try:
                verify(proof)
                verdicts.add("valid")
            except NewerVersion, concordat_client.NewerVersion:
                verdicts.add("newer")
            except files.InvalidProof, concordat_client.InvalidProof:
                verdicts.add("invalid")
    texts = [{"proof": each.decode(), "genesis": genesis.decode()} for each in proofs]
    for result in verify_in_browser(BROWSER / "bundle.js", texts):
        verdicts.add("invalid" if result is None else "newer" if result == "newer" else "valid")
    return verdicts


def extend(data: bytes, value_type: Any) -> list[bytes]:
    """Return a copy of a value for each format in it that can get a field or a value."""
    values = _extend(msgpack.unpackb(data), inspect.type_info(value_type), set())
    return [msgpack.packb(value) for value in values]


def _extend(value: Any, info: inspect.Type, seen: set[type]) -> Iterator[Any]:
    match info:
        case inspect.UnionType() if value is not None:
            for member in info.types:
                yield from _extend(value, member, seen)
        case inspect.LiteralType():
            yield "later" if isinstance(value, str) else value + 1
        case inspect.VarTupleType() if value:
            yield from ([each, *value[1:]] for each in _extend(value[0], info.item_type, seen))
        case inspect.TupleType():
            for index, item_type in enumerate(info.item_types):
                for each in _extend(value[index], item_type, seen):
                    yield [*value[:index], each, *value[index + 1 :]]
        case inspect.StructType() if info.cls not in seen:
            seen.add(info.cls)
            start = 0 if info.tag is None else 1
            omitted = [field.default for field in info.fields[len(value) - start :]]
            yield [*value, *omitted, 30]
            for index, field in zip(range(start, len(value)), info.fields, strict=False):
                for each in _extend(value[index], field.type, seen):
                    yield [*value[:index], each, *value[index + 1 :]]


def build_complete_grant() -> grants.Grant:
    """Return a grant in which every nested format occurs."""
    grant, row_filter = full_grant(), (RowCondition("name", "=", ("Ada",)),)
    return replace(
        grant,
        request=replace(grant.request, row_filter=row_filter),
        deferral=grants.Deferral(1, "an inquiry", ACT),
        also_suspended=(grants.Suspension("an inquiry", ACT),),
        coverage="full",
        tag_epochs=(grants.TagEpoch(1, 1),),
        expiry=grants.Expiry(1, 1, 1, ACT),
        holds=(grants.LegalHold("an inquiry", ACT),),
        earlier_terms=grants.CombinedTerms(("name",), row_filter, "", ""),
    )


def with_body(body: bytes) -> bytes:
    header = msgpack.unpackb(HEADER.header_bytes)
    header[RecordHeader.__struct_fields__.index("body")] = msgpack.unpackb(body)
    return bytes(msgpack.packb(header))


def with_kind(kind: str) -> bytes:
    return encode(replace(HEADER.header, kind=kind))


def prove_with_header(change: Callable[[bytes], bytes]) -> bytes:
    block = ForgedBlock(CONSORTIUM, leaves=[HEADER.leaf_bytes], change_header=change)
    return block.proof(files.RecordStatement(block.record(0)))


def prove_bundle_with_grant(change: Callable[[bytes], bytes]) -> bytes:
    """Return the golden bundle, certified again with a changed grant."""
    bundle = files.parse_proof(PROOFS["bundle.json"]).statement
    assert isinstance(bundle, files.BundleStatement)
    assert bundle.acknowledgement is not None
    assert bundle.request_signature is not None
    parts = files.parse_envelope(PROOFS["bundle.json"]).parts
    state = {part.key: part.value or b"" for part in parts if isinstance(part, files.StatePart)}
    state[bundle.grant.key] = change(state[bundle.grant.key])
    items = (bundle.receipt, bundle.acknowledgement)
    block = ForgedBlock(CONSORTIUM, state=state, leaves=[each.record.leaf for each in items])
    receipt, acknowledgement = (
        replace(each, record=block.record(index), key_state=block.state(each.key_state.key))
        for index, each in enumerate(items)
    )
    signature = bundle.request_signature
    return block.proof(
        replace(
            bundle,
            receipt=receipt,
            acknowledgement=acknowledgement,
            block=files.parse_proof(block.proof(bundle)).block,
            grant=block.state(bundle.grant.key),
            dataset=block.state(bundle.dataset.key),
            request_signature=replace(signature, key_state=block.state(signature.key_state.key)),
        )
    )


def add_term(grant: bytes) -> bytes:
    values = msgpack.unpackb(grant)
    request = values[grants.Grant.__struct_fields__.index("request")]
    omitted = inspect.type_info(grants.GrantRequest).fields[len(request) :]
    request += [*(field.default for field in omitted), 30]
    return bytes(msgpack.packb(values))


def iter_objects(value: Any) -> Iterator[dict[str, Any]]:
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    for item in value if isinstance(value, list) else ():
        yield from iter_objects(item)


def change_each(proof: bytes, change: Callable[[dict[str, Any]], bool]) -> list[bytes]:
    """Return a copy of a file for each JSON object in it to which `change` applies."""
    original = json.loads(proof)
    copies = []
    for index, _ in enumerate(iter_objects(original)):
        content = deepcopy(original)
        if change(list(iter_objects(content))[index]):
            copies.append(encode_document(content))
    return copies


def add_member(value: dict[str, Any]) -> bool:
    value["later"] = 1
    return True


def tamper(name: str) -> Callable[[dict[str, Any]], bool]:
    """Return a change that flips the last bit of a member."""

    def change(value: dict[str, Any]) -> bool:
        if not isinstance(value.get(name), str) or not value[name]:
            return False
        data = base64.b64decode(value[name])
        value[name] = base64.b64encode(data[:-1] + bytes([data[-1] ^ 1])).decode()
        return True

    return change


def test_proofs_are_valid_before_they_are_extended() -> None:
    proofs = [
        forge_grant_proof(encode(build_complete_grant())),
        forge_record_proof(HEADER.header_bytes),
        forge_receipts_header_proof(with_body(encode(Receipts((LINE,))))),
        forge_receipt_proof(encode(RECEIPT)),
        prove_with_header(bytes),
        prove_bundle_with_grant(bytes),
    ]
    assert get_verdicts(proofs) == {"valid"}


@pytest.mark.parametrize(
    ("value", "prove"),
    [
        pytest.param(build_complete_grant(), forge_grant_proof, id="grant"),
        pytest.param(RECEIPT, forge_receipt_proof, id="receipt"),
        pytest.param(
            Receipts((LINE,)), lambda body: forge_receipts_header_proof(with_body(body)), id="body"
        ),
        pytest.param(HEADER.header, forge_record_proof, id="record header"),
    ],
)
def test_later_fields_and_values_are_newer(value: Any, prove: Callable[[bytes], bytes]) -> None:
    assert get_verdicts([prove(each) for each in extend(encode(value), type(value))]) == {"newer"}


def test_later_block_header_is_newer() -> None:
    count = len(extend(files.parse_proof(PROOFS["record.json"]).block.header, BlockHeader))
    proofs = [
        prove_with_header(lambda header, index=index: extend(header, BlockHeader)[index])
        for index in range(count)
    ]
    assert get_verdicts(proofs) == {"newer"}


def test_later_fields_and_values_of_datasets_are_newer() -> None:
    bundle = files.parse_proof(PROOFS["bundle.json"]).statement
    assert isinstance(bundle, files.BundleStatement)
    assert bundle.dataset.value is not None
    extended = extend(bundle.dataset.value, Dataset)
    assert any(b"later" in msgpack.packb(msgpack.unpackb(each)[3]) for each in extended), "a pair"
    for each in extended:
        with pytest.raises(NewerVersion):
            Decoder(Dataset, what="dataset", bytes_max=len(each)).decode(each)


def test_deeply_nested_member_is_not_indented() -> None:
    nested = ",".join(["[" * 400 + "]" * 400] * 200)
    proof = PROOFS["record.json"].replace(b"{\n", b'{\n "later": [%b],\n' % nested.encode(), 1)
    tracemalloc.start()
    try:
        with pytest.raises(NewerVersion):
            check_proof(proof, CITY.genesis)
        with pytest.raises(concordat_client.InvalidProof):
            concordat_client.check_proof(proof, GENESIS)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 150 * len(proof)


def test_later_record_kind_and_item_type_are_newer() -> None:
    tag = max(member.__struct_config__.tag for member in Item.__args__) + 1
    proofs = [
        forge_record_proof(with_kind("grant.later")),
        forge_receipts_header_proof(with_kind("exchange.later")),
        forge_receipt_proof(msgpack.packb([tag, "anything"])),
    ]
    assert get_verdicts(proofs) == {"newer"}


def test_every_record_kind_is_known() -> None:
    assert get_verdicts([forge_record_proof(with_kind(kind)) for kind in CONTRACTS]) == {"valid"}
    assert set(CONTRACTS) == formats.RECORD_KINDS


def test_bundle_under_grant_with_later_term_is_newer() -> None:
    assert get_verdicts([prove_bundle_with_grant(add_term)]) == {"newer"}


@pytest.mark.parametrize("kind", COMMON_KINDS)
def test_later_member_anywhere_is_newer(kind: str) -> None:
    assert get_verdicts(change_each(PROOFS[f"{kind}.json"], add_member)) == {"newer"}


DISGUISES: dict[str, Callable[[bytes], bytes]] = {
    "member": lambda proof: change_each(proof, add_member)[0],
    "version": lambda proof: proof.replace(b"concordat/proof/1", b"concordat/proof/2"),
    "statement": lambda proof: proof.replace(b'"kind": "bundle"', b'"kind": "later"'),
    "value": lambda proof: proof.replace(b'"kind": "named"', b'"kind": "later"'),
}
"""The ways in which anybody can make a bundle look newer."""


@pytest.mark.parametrize("disguise", DISGUISES)
def test_disguised_proof_is_not_valid(disguise: str) -> None:
    assert get_verdicts([DISGUISES[disguise](PROOFS["bundle.json"])]) == {"newer"}


def forge_certified_parts(proof: bytes) -> list[bytes]:
    names = ("root", "header", "leaf", "value", "siblings")
    forgeries = [each for name in names for each in change_each(proof, tamper(name))]
    return forgeries + change_each(proof, tamper("signature"))[:1]  # that of a voter


@pytest.mark.parametrize("disguise", DISGUISES)
def test_disguised_forgery_is_invalid(disguise: str) -> None:
    forgeries = forge_certified_parts(DISGUISES[disguise](PROOFS["bundle.json"]))
    assert get_verdicts(forgeries) == {"invalid"}


def test_forgery_of_newer_bundle_is_invalid() -> None:
    bundle = prove_bundle_with_grant(add_term)
    forgeries = forge_certified_parts(bundle) + change_each(bundle, tamper("item"))
    assert get_verdicts(forgeries) == {"invalid"}


def test_later_member_does_not_hide_forged_opening() -> None:
    forged = PROOFS["bundle.json"].replace(b'"A-17"', b'"A-18"')
    assert get_verdicts(change_each(forged, add_member)) == {"invalid"}


def test_uncertified_later_fields_are_invalid() -> None:
    def append_field(value: dict[str, Any]) -> bool:
        name = next((name for name in ("value", "header", "item") if name in value), None)
        if name is not None:
            extended = msgpack.packb([*msgpack.unpackb(base64.b64decode(value[name])), 30])
            value[name] = base64.b64encode(extended).decode()
        return name is not None

    assert get_verdicts(change_each(PROOFS["bundle.json"], append_field)) == {"invalid"}


def test_later_genesis_is_newer() -> None:
    file = json.loads(GENESIS)
    data = extend(CITY.genesis.genesis_bytes, Genesis)[0]
    digits = fingerprint(formats.digest(data))
    for later in (
        file | {"concordat": "genesis/6"},
        file | {"later": 1},
        file | {"genesis": base64.b64encode(data).decode(), "fingerprint": digits},
    ):
        assert get_verdicts([PROOFS["record.json"]], json.dumps(later).encode()) == {"newer"}


@pytest.mark.parametrize("name", [name for name in PROOFS if name != "genesis.json"])
def test_audit_check_has_exit_code_for_newer(name: str, tmp_path: Path) -> None:
    def check(data: bytes) -> tuple[int, str]:
        (tmp_path / name).write_bytes(data)
        arguments = ["audit", "check", str(tmp_path / name), "--genesis", str(genesis), "--json"]
        result = CliRunner().invoke(concordat, arguments)
        return result.exit_code, json.loads(result.stdout)["verdict"]

    genesis = tmp_path / "genesis.json"
    genesis.write_bytes(GENESIS)
    newer = change_each(PROOFS[name], add_member)[0]
    assert check(newer) == (5, "newer")
    assert check(PROOFS[name].replace(b'/1"', b'/2"', 1)) == (5, "newer")
    assert check(change_each(newer, tamper("signature"))[0]) == (1, "invalid")


def test_newer_bundle_is_saved_only_with_the_exchanges_receipt() -> None:
    trust, bundle = concordat_client.TrustRoot(GENESIS), prove_bundle_with_grant(add_term)
    exchange_id = check_proof(PROOFS["bundle.json"], CITY.genesis).facts["exchange_id"]
    assert isinstance(check_bundle(bundle, exchange_id, trust, []), concordat_client.NewerVersion)
    forged = change_each(DISGUISES["version"](bundle), tamper("item"))[0]
    for proof, requested in ((bundle, "00" * 32), (forged, exchange_id)):
        with pytest.raises(concordat_client.InvalidProof):
            check_bundle(proof, requested, trust, [])


def test_lookup_ignores_later_terms() -> None:
    request = build_complete_grant().request
    for body in extend(encode(request), grants.GrantRequest):
        header = msgpack.unpackb(with_body(body))
        header[RecordHeader.__struct_fields__.index("kind")] = "grant.request"
        data = msgpack.packb(header)
        raw = record_bytes(encode(RecordLeaf(data, bytes(64))), None)
        grant_id = record_id(data, HEADER.header.created_ms).hex()
        assert receipts.verify_grant_request(raw, grant_id)["dataset"] == request.dataset


def test_lookup_ignores_later_fields_of_receipts() -> None:
    other_type = msgpack.packb([99])
    for item in extend(encode(RECEIPT), Receipt):
        items = (other_type, item)
        line = replace(LINE, count=2, items_root=items_root(items))
        for body in extend(encode(Receipts((line,))), Receipts):
            proof = files.parse_proof(forge_record_proof(with_body(body)))
            assert isinstance(proof.statement, files.RecordStatement)
            leaf = proof.statement.record.leaf
            raw = record_bytes(leaf, encode(items))
            tree, receipt = receipts.find_receipt(
                raw, RECEIPT.exchange_id, (1, 0, []), [CONSORTIUM.ledger_id]
            )
            assert (tree, receipt["rows"]) == ((1, leaf_hash(leaf)), RECEIPT.rows)
