"""The HTTP interface of real nodes: every wrong request has its problem."""

import base64
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx2
import msgspec
import pytest
from demo.cluster import Cluster, Department, program, run
from faults.load import offer, settled, verify, wait_for
from support.in_process_cluster import found_here

from contracts.catalogue import DatasetOffer, DatasetWithdraw, Description, Field
from contracts.exchanges import QUERY_BYTES_MAX
from ledger.attachments import attach_document
from ledger.checkpoints import from_note
from ledger.codec import encode
from ledger.genesis import parse_genesis_file
from ledger.notes import parse_note
from ledger.proofs import check_consistency, root_from_inclusion
from ledger.records import RecordHeader, assemble_record
from ledger.signatures import Signer
from ledger.signatures import verify as signature_holds
from ledger.statements import record_statement
from ledger.tree import leaf_hash, parse_entries, root_of
from ledger.types import TreeSize
from node.http.problems import MEDIA_TYPE, PROBLEMS

TITLES = {"health": "Health Commission", "housing": "Housing Bureau", "tourism": "Tourism Bureau"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    made = Cluster(tmp_path_factory.mktemp("http"), TITLES)
    try:
        found_here(made)
        made.start()
        yield made
        wait_for(lambda: settled(made), "all nodes to agree")
        for department in made.departments.values():
            department.stop()
        for department in made.departments.values():
            verify(made.genesis, department.folder / "data")
    finally:
        made.close()


AS_JSON = {"Content-Type": "application/json"}

BARE = str.maketrans("", "", "{}")
"""Makes an address of its template."""


def ask(
    department: Department, method: str, path: str, *, role: str | None = "steward", **options: Any
) -> httpx2.Response:
    headers = options.pop("headers", {})
    if role is not None:
        headers["Authorization"] = f"Bearer {department.tokens.get(role, role)}"
    return httpx2.request(
        method,
        department.url + path,
        headers=headers,
        trust_env=False,
        verify=False,
        timeout=30,
        **options,
    )


def problem(answer: httpx2.Response, kind: str) -> dict[str, Any]:
    """The answer is this problem, in the form of RFC 9457."""
    content: dict[str, Any] = answer.json()
    assert answer.headers["content-type"] == MEDIA_TYPE, content
    assert content["type"] == f"urn:concordat:problem:{kind}", content
    assert content["status"] == answer.status_code == PROBLEMS[kind].status
    assert content["title"] and content["detail"] and content["remedy"]
    return content


def test_without_a_token_only_health_and_readiness_answer(cluster: Cluster) -> None:
    node = cluster["housing"]
    assert ask(node, "GET", "/healthz", role=None).status_code == 200
    wait_for(  # the verdict is up to a second old, from when the first peer was still missing
        lambda: ask(node, "GET", "/readyz", role=None).json()["healthy"], "a healthy node"
    )
    assert ask(node, "GET", "/readyz", role=None).json() == {
        "ready": True,
        "healthy": True,
        "replica_status": "active",
        "not_ready_reason": None,
    }
    described = ask(node, "GET", "/v1/openapi.json").json()
    for path in [*described["paths"], "/v1/openapi.json"]:
        if path.startswith("/v1"):
            answer = ask(node, "GET", path.translate(BARE), role=None)
            assert answer.status_code in (401, 404, 405), path


def test_tokens_wrong_expired_or_of_another_role_are_named(cluster: Cluster) -> None:
    node = cluster["housing"]
    assert "WWW-Authenticate" in ask(node, "GET", "/v1/status", role=None).headers
    problem(ask(node, "GET", "/v1/status", role=None), "no-token")
    problem(ask(node, "GET", "/v1/status", role="cct_nobody"), "unknown-token")
    problem(ask(node, "POST", "/v1/datasets", role="app", json=offer("x")), "wrong-role")
    problem(ask(node, "GET", "/v1/metrics", role="steward"), "wrong-role")
    problem(ask(node, "GET", "/v1/records", role="app"), "wrong-role")
    problem(ask(node, "GET", "/v1/sources/nothing", role="steward"), "no-source")
    path = node.folder / "tokens.json"
    entries = json.loads(path.read_text())
    entries[0]["expires_at_ms"] = 1
    path.write_text(json.dumps(entries))
    expired = {"app": "demo-app", "steward": "demo-steward"}
    assert entries[0]["name"] in expired.values()
    role = next(role for role, name in expired.items() if name == entries[0]["name"])
    problem(ask(node, "GET", "/v1/status", role=role), "expired-token")
    entries[0]["expires_at_ms"] = 2**60
    path.write_text(json.dumps(entries) + " ")
    assert ask(node, "GET", "/v1/status", role=role).status_code == 200


def test_wrong_requests_name_their_fields(cluster: Cluster) -> None:
    node = cluster["housing"]
    wrong = offer("x") | {"colour": "red", "name": "Not A Name"}
    content = problem(ask(node, "POST", "/v1/datasets", json=wrong), "invalid-request")
    assert {fault["field"] for fault in content["errors"]} == {"body.colour", "body.name"}
    broken = {"content": b"{", "headers": {"Content-Type": "application/json"}}
    problem(ask(node, "POST", "/v1/datasets", **broken), "invalid-request")
    problem(ask(node, "GET", "/v1/nothing"), "not-found")
    assert "empty?" in problem(ask(node, "GET", "/v1/grants/"), "not-found")["detail"]
    problem(ask(node, "DELETE", "/v1/datasets"), "method-not-allowed")
    problem(ask(node, "GET", "/v1/datasets?cursor=zz"), "invalid-request")
    problem(ask(node, "GET", "/v1/grants/" + "0" * 64), "not-found")
    problem(ask(node, "GET", "/v1/grants/" + "x" * 64), "invalid-request")
    problem(ask(node, "GET", "/v1/blocks/999999"), "not-found")
    for large in (b" " * 5_000_000, iter([b" " * 5_000_000])):
        sent = {"content": large, "headers": AS_JSON.copy()}
        problem(ask(node, "POST", "/v1/datasets", **sent), "body-too-large")
    for body, why in (
        (b'{"name": "a", "fields": [{"name": "b", "name": "c"}]}', "repeats the member 'name'"),
        (b'{"name": "\xff"}', "not UTF-8"),
        (b'{"name": ' + b"1" * 5_000 + b"}", "too many digits"),
        (b"[" * 33 + b"1" + b"]" * 33, "nested too deeply"),
        (b"[" * 50_000 + b"]" * 50_000, "nested too deeply"),
    ):
        answer = ask(node, "POST", "/v1/datasets", content=body, headers=AS_JSON.copy())
        assert why in problem(answer, "invalid-request")["detail"]
    told = problem(ask(node, "GET", "/v1/grants?limit=1&limit=2"), "invalid-request")
    assert told["errors"] == [{"field": "query.limit", "message": "given 2 times"}]
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    plain = ask(node, "POST", "/v1/datasets", content=json.dumps(offer("x")), headers=form)
    assert "send Content-Type: application/json" in problem(plain, "invalid-request")["detail"]


def test_what_cannot_be_encoded_is_refused_where_it_stands(cluster: Cluster) -> None:
    calendar = {"title": "x", "utc_offset": "+00:00", "weekend": [10**20], "holidays": ["\ud800"]}
    enrolment = {"concordat": "enrolment/1", "fingerprint": "\ud800", "enrolment": "\ud800"}
    action = {"action": "admit-department", "enrolment": enrolment | {"signatures": ["\ud800"]}}
    for path, role, body, count in (
        ("/v1/documents/calendar", "steward", calendar, 2),
        ("/v1/proposals", "delegate", {"action": action, "reason": "x"}, 3),
    ):
        sent = {"content": json.dumps(body), "headers": AS_JSON.copy()}
        refused = ask(cluster["housing"], "POST", path, role=role, **sent)
        assert len(problem(refused, "invalid-request")["errors"]) == count


def test_a_filter_that_can_fit_nothing_is_refused(cluster: Cluster) -> None:
    wrong = {
        "/v1/records?kind=grant.revoked": "expected one of consortium.propose, ",
        "/v1/events?kind=nope": "expected one of consortium.propose, ",
        "/v1/records?department=nope": "nope is not a department",
        "/v1/grants?provider=nope": "nope is not a department",
        "/v1/datasets?publisher=nope": "nope is not a department",
    }
    for path, said in wrong.items():
        refused = problem(ask(cluster["housing"], "GET", path), "invalid-request")
        assert said in refused["detail"], path


def test_no_text_in_an_address_makes_a_node_fail(cluster: Cluster) -> None:
    node = cluster["housing"]
    for path, verbs in ask(node, "GET", "/v1/openapi.json").json()["paths"].items():
        for taken in verbs.get("get", {}).get("parameters", []):
            if taken["in"] == "query" and '"string"' in json.dumps(taken["schema"]):
                odd = {taken["name"]: "\u00e9\x00"}
                answer = ask(node, "GET", path.translate(BARE), params=odd)
                assert answer.status_code < 500, (path, taken["name"])


def test_an_exchange_is_refused_alike_with_and_without_a_query(cluster: Cluster) -> None:
    node = cluster["housing"]
    wanted = {"grant_id": "0" * 64, "purpose": "dpv:Marketing", "case": "c", "query": {}}
    right = json.dumps(wanted).encode()
    bodies = [right, b"{", b"[]", b"\xff", b"[" * 50_000, right[:-1] + b', "colour": 1}']
    bodies.append(json.dumps(wanted | {"case": ""}).encode())
    kinds = []
    asked = [("app", body) for body in bodies] + [("auditor", right), (None, right)]
    for role, body in asked:
        first, second = (
            ask(node, "POST", path, role=role, content=body, headers=AS_JSON.copy())
            for path in ("/v1/exchanges", "/v1/exchanges?timeout_ms=5000")
        )
        assert first.json() == second.json() and first.status_code == second.status_code
        assert first.headers["content-type"] == second.headers["content-type"]
        kinds.append(first.json()["type"].rpartition(":")[2])
    assert kinds == ["not-found", *["invalid-request"] * 6, "wrong-role", "no-token"]


def test_a_dry_run_says_what_would_happen_and_writes_nothing(cluster: Cluster) -> None:
    node = cluster["housing"]
    path = "/v1/datasets?dry_run=true"
    assert ask(node, "POST", path, json=offer("dry")).json()["allowed"] is True
    ask(node, "POST", "/v1/datasets", json=offer("wet")).raise_for_status()
    verdict = ask(node, "POST", path, json=offer("wet")).json()
    assert (verdict["allowed"], verdict["code"]) == (False, "dataset-exists")
    problem(ask(node, "GET", "/v1/datasets/housing/dry"), "not-found")
    again = problem(ask(node, "POST", "/v1/datasets", json=offer("wet")), "refused")
    assert again["code"] == "dataset-exists"


def test_an_idempotency_key_stands_for_one_record_also_after_a_restart(cluster: Cluster) -> None:
    node = cluster["tourism"]
    key = {"Idempotency-Key": "the-key"}
    first = ask(node, "POST", "/v1/datasets", json=offer("keyed"), headers=dict(key)).json()
    again = ask(node, "POST", "/v1/datasets", json=offer("keyed"), headers=dict(key)).json()
    assert again["record_id"] == first["record_id"] and again["height"] == first["height"]
    other = ask(node, "POST", "/v1/datasets", json=offer("other"), headers=dict(key))
    problem(other, "idempotency-key-reused")
    node.stop()
    node.start()
    cluster.wait_ready(node)
    later = ask(node, "POST", "/v1/datasets", json=offer("keyed"), headers=dict(key)).json()
    assert later["record_id"] == first["record_id"]
    other = ask(node, "POST", "/v1/datasets", json=offer("other"), headers=dict(key))
    problem(other, "idempotency-key-reused")


class Maker:
    """Ready-made records of a department, signed with its own record key."""

    def __init__(self, cluster: Cluster, department: str) -> None:
        seed = (cluster[department].folder / "keys" / "record.key").read_text()
        self.signer = Signer(bytes.fromhex(seed.strip()))
        self.ledger_id = parse_genesis_file(cluster.genesis.read_bytes()).ledger_id
        self.department = department
        self.number = 0

    def record(self, **changes: Any) -> bytes:
        self.number += 1
        name = changes.pop("name", f"made-{self.number}")
        described = Description(name, "", (Field("a", "text", ""),), None)
        attached, document = attach_document(encode(described))
        signer = changes.pop("signer", self.signer)
        now_ms = time.time_ns() // 1_000_000
        header = RecordHeader(
            version=1,
            ledger_id=self.ledger_id,
            kind="dataset.publish",
            department=self.department,
            actor="maker",
            key=signer.public_key,
            created_ms=now_ms,
            valid_until_ms=now_ms + 60_000,
            nonce=(now_ms * 1000 + self.number).to_bytes(16, "big"),
            body=msgspec.Raw(encode(DatasetOffer(name, "internal", "open", False))),
            attached=attached,
        )
        spoil = changes.pop("spoil", False)
        header = msgspec.structs.replace(header, **changes)
        signature = signer.sign(record_statement(header.ledger_id, encode(header)))
        if spoil:
            signature = signature[:-1] + bytes([signature[-1] ^ 1])
        data = document if header.attached is not None else None
        return assemble_record(header, signature, attached=data).to_bytes()


def send(node: Department, raw: bytes) -> httpx2.Response:
    headers = {"Content-Type": "application/octet-stream"}
    return ask(node, "POST", "/v1/records", content=raw, headers=headers)


def test_ready_made_records_are_accepted_once_and_wrong_ones_named(cluster: Cluster) -> None:
    node = cluster["health"]
    maker = Maker(cluster, "health")
    raw = maker.record()
    first = send(node, raw).json()
    assert send(node, raw).json()["height"] == first["height"]
    shown = ask(node, "GET", f"/v1/records/{first['record_id']}").json()
    assert base64.b64decode(shown["raw"]) == raw and shown["body"]["name"] == "made-1"
    now_ms = time.time_ns() // 1_000_000
    nonce = (1).to_bytes(16, "big")
    send(node, maker.record(nonce=nonce)).raise_for_status()
    withdrawal = msgspec.Raw(encode(DatasetWithdraw("nothing-here", "why")))
    decomposed = msgspec.Raw(encode(DatasetWithdraw("made-1", "e\u0301")))
    cases = {
        "bad-signature": maker.record(spoil=True),
        "unknown-key": maker.record(signer=Signer(bytes(32))),
        "wrong-ledger": maker.record(ledger_id=bytes(32)),
        "expired": maker.record(created_ms=now_ms - 90_000, valid_until_ms=now_ms - 30_000),
        "not-yet-valid": maker.record(created_ms=now_ms + 60_000, valid_until_ms=now_ms + 90_000),
        "window-too-long": maker.record(valid_until_ms=now_ms + 2 * 86_400_000),
        "replayed": maker.record(nonce=nonce),
        "unknown-kind": maker.record(kind="dataset.paint", attached=None),
        "attachment-mismatch": maker.record(attached=None),
        "malformed-body": maker.record(kind="dataset.withdraw", attached=None, body=decomposed),
        "unknown-dataset": maker.record(kind="dataset.withdraw", attached=None, body=withdrawal),
        "malformed-record": raw + b"\x00",
    }
    for code, record in cases.items():
        assert problem(send(node, record), "refused")["code"] == code
    problem(send(node, b"\x00" * 5_000_000), "body-too-large")
    problem(send(node, Maker(cluster, "housing").record()), "wrong-role")
    assert ask(node, "GET", "/readyz", role=None).status_code == 200


def send_batch(node: Department, raws: list[bytes]) -> httpx2.Response:
    headers = {"Content-Type": "application/msgpack"}
    content = msgspec.msgpack.encode(raws)
    return ask(node, "POST", "/v1/records/batch", content=content, headers=headers)


def test_each_record_of_a_batch_is_judged_by_itself(cluster: Cluster) -> None:
    node = cluster["health"]
    maker = Maker(cluster, "health")
    good = [maker.record(name=f"together-{number}") for number in range(40)]
    raws = [*good[:20], maker.record(spoil=True), *good[20:], good[0]]
    answer = send_batch(node, raws).json()
    outcomes = answer["outcomes"]
    assert answer["accepted"] == 41 and answer["certified"]
    assert outcomes[20]["code"] == "bad-signature"
    placed = [outcome["leaf_index"] for outcome in outcomes if "leaf_index" in outcome]
    assert len(set(placed)) == 40 and outcomes[41] == outcomes[0]
    for raw, outcome in zip(good, [*outcomes[:20], *outcomes[21:]], strict=False):
        shown = ask(node, "GET", f"/v1/records/{outcome['record_id']}").json()
        assert base64.b64decode(shown["raw"]) == raw and shown["height"] == outcome["height"]


def test_a_batch_that_is_wrong_as_a_whole_writes_nothing(cluster: Cluster) -> None:
    node = cluster["health"]
    maker = Maker(cluster, "health")
    good = maker.record(name="left-out")
    revocation = maker.record(kind="grant.revoke", attached=None)
    assert problem(send_batch(node, [good, b"\x00"]), "refused")["code"] == "malformed-record"
    problem(send_batch(node, [good, Maker(cluster, "housing").record()]), "wrong-role")
    problem(send_batch(node, [good, revocation]), "invalid-request")
    problem(send_batch(node, []), "invalid-request")
    problem(send_batch(node, [good] * 1_001), "invalid-request")
    problem(ask(node, "POST", "/v1/records/batch", content=b"\xc1"), "invalid-request")
    problem(ask(node, "POST", "/v1/records/batch", role="auditor", content=b"\x90"), "wrong-role")
    assert send(node, good).status_code == 201


def test_pages_show_everything_once_while_writes_go_on(cluster: Cluster) -> None:
    node = cluster["housing"]
    for number in range(12):
        ask(node, "POST", "/v1/datasets", json=offer(f"page-{number}")).raise_for_status()
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(
            lambda: [
                ask(node, "POST", "/v1/datasets", json=offer(f"q-{number}")) for number in range(8)
            ]
        )
        names: list[str] = []
        cursor = ""
        while True:
            page = ask(node, "GET", f"/v1/datasets?publisher=housing&limit=3{cursor}").json()
            names += [item["name"] for item in page["items"]]
            if page["next"] is None:
                break
            cursor = f"&cursor={page['next']}"
        writing.result()
    assert len(set(names)) == len(names)
    assert {f"page-{number}" for number in range(12)} <= set(names)


def events(node: Department, count: int, **headers: str) -> list[tuple[str, dict[str, Any]]]:
    """The first events of a stream."""
    headers["Authorization"] = f"Bearer {node.tokens['steward']}"
    found: list[tuple[str, dict[str, Any]]] = []
    identity = ""
    with httpx2.stream(
        "GET", f"{node.url}/v1/events", headers=headers, trust_env=False, verify=False, timeout=30
    ) as answer:
        for line in answer.iter_lines():
            if line.startswith("id: "):
                identity = line[4:]
            elif line.startswith("data: "):
                found.append((identity, json.loads(line[6:])))
                if len(found) == count:
                    return found
    raise AssertionError("the stream ended")


def test_an_event_stream_resumes_without_gap_or_repeat(cluster: Cluster) -> None:
    node = cluster["health"]
    for number in range(10):
        ask(node, "POST", "/v1/datasets", json=offer(f"event-{number}")).raise_for_status()
    whole = events(node, 8)
    first = events(node, 3)
    rest = events(node, 5, **{"Last-Event-ID": first[-1][0]})
    assert [event["record_id"] for _, event in first + rest] == [e["record_id"] for _, e in whole]
    wrong = ask(node, "GET", "/v1/events", headers={"Last-Event-ID": "x"})
    problem(wrong, "invalid-request")


def test_followers_forward_and_reads_can_be_consistent(cluster: Cluster) -> None:
    for name, node in cluster.departments.items():
        written = ask(node, "POST", "/v1/datasets?wait=committed", json=offer("forwarded")).json()
        assert written["height"] >= 1
        for other in cluster.departments.values():
            answer = ask(other, "GET", f"/v1/datasets/{name}/forwarded?consistent=true")
            assert answer.status_code == 200
            assert int(answer.headers["concordat-height"]) >= written["height"]
            size, _, root = answer.headers["concordat-checkpoint"].partition(":")
            assert int(size) > 0 and len(root) == 64


def test_transparency_log_tools_read_the_ledger(cluster: Cluster) -> None:
    """C2SP tlog-tiles, consistency and inclusion proofs, each verified from the bytes that came."""
    node = cluster["health"]
    written = ask(node, "POST", "/v1/datasets", json=offer("for-tools")).json()
    note = parse_note(ask(node, "GET", "/checkpoint").content)
    checkpoint, cosignatures = from_note(note)
    genesis = parse_genesis_file(cluster.genesis.read_bytes())
    mine = next(
        entry.nodes[0] for entry in genesis.genesis.departments if entry.department == "health"
    )
    own = note.signatures[0]
    assert own.key_name == f"concordat/{genesis.ledger_id.hex()}" and len(cosignatures) >= 2
    assert signature_holds(mine.publication_key, note.text, own.signature)
    size = checkpoint.tree_size
    width = f"000.p/{size}" if size < 256 else "000"
    leaves = parse_entries(ask(node, "GET", f"/tile/entries/{width}").content)
    hashes = [leaf_hash(leaf) for leaf in leaves]
    assert ask(node, "GET", f"/tile/0/{width}").content == b"".join(hashes)
    if size < 256:
        assert root_of(hashes) == checkpoint.root
    for wrong in ("0/0", "0/999", "9/000", "0/000.p/256", "0/000.p/01", "entries/x000/000", "0/a"):
        assert ask(node, "GET", f"/tile/{wrong}").status_code in (404, 422), wrong
    shown = ask(node, "GET", f"/v1/ledger/consistency?old=2&new={len(leaves)}").json()
    check_consistency(
        old_size=TreeSize(2),
        old_root=root_of(hashes[:2]),
        new_size=TreeSize(len(leaves)),
        new_root=root_of(hashes),
        proof=[base64.b64decode(text) for text in shown["hashes"]],
    )
    problem(ask(node, "GET", f"/v1/ledger/consistency?old=2&new={2**40}"), "not-found")
    problem(ask(node, "GET", "/v1/ledger/consistency?old=3&new=2"), "invalid-request")
    record = written["record_id"]
    shown = ask(node, "GET", f"/v1/records/{record}/inclusion").json()
    raw = base64.b64decode(ask(node, "GET", f"/v1/records/{record}").json()["raw"])
    leaf, _ = msgspec.msgpack.decode(raw)
    root = root_from_inclusion(
        leaf_hash=leaf_hash(leaf),
        leaf_index=written["leaf_index"],
        tree_size=shown["tree_size"],
        proof=[base64.b64decode(text) for text in shown["hashes"]],
    )
    assert shown["leaf_index"] == written["leaf_index"]
    tile = ask(node, "GET", f"/tile/0/000.p/{min(shown['tree_size'], 255)}").content
    if shown["tree_size"] < 256:
        assert root == root_of([tile[at : at + 32] for at in range(0, len(tile), 32)])
    problem(ask(node, "GET", "/v1/records/" + "0" * 64 + "/inclusion"), "not-found")


def test_metrics_and_blocks_and_checkpoints_answer(cluster: Cluster) -> None:
    node = cluster["housing"]
    text = ask(node, "GET", "/v1/metrics", role="operator").text
    assert "concordat_certified_height" in text and "concordat_is_leader" in text
    block = ask(node, "GET", "/v1/blocks/1").json()
    assert block["height"] == 1 and block["tree_size"] == 0
    note = ask(node, "GET", "/v1/checkpoint").text
    assert note.startswith("concordat/") and "\n— " in note


@pytest.mark.slow
def test_the_description_names_every_status_that_is_answered(cluster: Cluster) -> None:
    node = cluster["housing"]
    described = ask(node, "GET", "/v1/openapi.json").json()
    checked = 0
    for path, operations in described["paths"].items():
        for method, operation in operations.items():
            if path == "/v1/events":
                continue
            plain = path.replace("{grant_id}", "0" * 64).replace("{record_id}", "0" * 64)
            plain = plain.replace("{publisher}", "housing").replace("{name}", "forwarded")
            plain = plain.replace("{height}", "1")
            for role in ("steward", "operator"):
                options = {"json": {}} if method in ("post", "put") else {}
                answer = ask(node, method.upper(), plain, role=role, **options)
                assert str(answer.status_code) in operation["responses"], (path, answer.text)
                checked += 1
    assert checked > 30


def test_an_auditor_queries_a_copy_of_a_running_nodes_ledger(cluster: Cluster) -> None:
    node = cluster["health"]
    assert ask(node, "POST", "/v1/datasets", json=offer("audited")).status_code == 201
    target = [node.url, "--token", node.tokens["auditor"], "--genesis", str(cluster.genesis)]
    command = ("audit", "ask", "activity", *target, "--department", "health", "--as", "json")
    assert "dataset.publish" in str(json.loads(run(program("concordat", *command)))["rows"])


def test_an_audit_of_the_live_node_holds(cluster: Cluster) -> None:
    node = cluster["housing"]
    shown = run(
        program(
            "concordat",
            *("audit", "verify", node.url, "--genesis", str(cluster.genesis), "--forget"),
            *("--token", node.tokens["auditor"], "--json"),
        )
    )
    assert json.loads(shown)["holds"] is True


WANTED = ("provider", "dataset", "fields", "purpose", "description", "legal_basis")


def granted(cluster: Cluster, name: str, **changes: object) -> str:
    """A grant of health's new dataset of this name to housing. changes: of the request."""
    node = cluster["health"]
    published = offer(name) | {"subject_field": "id_number"}
    assert ask(node, "POST", "/v1/datasets", json=published).status_code == 201
    year_ms = 365 * 86_400_000
    wanted = {
        "provider": "health",
        "dataset": name,
        "fields": ["id_number"],
        "purpose": "dpv:RequestedServiceProvision",
        "description": "a test",
        "legal_basis": "dpv:LegalObligation",
        "valid_from_ms": int(time.time() * 1000),
        "valid_until_ms": int(time.time() * 1000) + year_ms // 2,
    }
    asked = ask(cluster["housing"], "POST", "/v1/grants", json=wanted | changes)
    assert asked.status_code == 201, asked.text
    grant_id: str = asked.json()["record_id"]
    approved = ask(node, "POST", f"/v1/grants/{grant_id}/approve")
    assert approved.status_code == 200, approved.text
    return grant_id


def test_a_steward_approves_a_part_and_the_consumer_sees_the_difference(cluster: Cluster) -> None:
    grant_id = granted(cluster, "in-part")
    provider, consumer = cluster["health"], cluster["housing"]
    known = ask(consumer, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    wanted = {name: known[name] for name in (*WANTED, "valid_from_ms", "valid_until_ms")}
    limits = {"exchanges_max": 9, "rows_max": 1_000}
    amended = ask(
        consumer, "POST", f"/v1/grants/{grant_id}/amend", json=wanted | {"limits": limits}
    )
    assert amended.status_code == 200, amended.text
    ask(provider, "GET", f"/v1/grants/{grant_id}?consistent=true")  # until it knows the new version
    path = f"/v1/grants/{grant_id}/approve"
    wider = ask(provider, "POST", path, json={"limits": {"exchanges_max": 10}})
    assert problem(wider, "refused")["code"] == "exceeds-request"
    assert ask(provider, "POST", path, json={"limits": {"exchanges_max": 3}}).status_code == 200
    known = ask(consumer, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    assert (known["limits"]["exchanges_max"], known["limits"]["rows_max"]) == (3, 1_000)
    assert known["original_request"]["limits"]["exchanges_max"] == 9
    assert known["allows_exchange"]


def test_deciders_move_the_day_from_which_persons_see_a_deferred_grant(cluster: Cluster) -> None:
    day_ms, now_ms = 86_400_000, int(time.time() * 1000)
    deferred = {"disclosure": "deferred", "deferred_until_ms": now_ms + 30 * day_ms}
    grant_id = granted(cluster, "investigated", **deferred)
    provider, consumer = cluster["health"], cluster["housing"]
    path, until_ms = f"/v1/grants/{grant_id}", now_ms + 60 * day_ms
    later = {"until_ms": until_ms, "reason": "a witness is still to be heard"}
    refused = problem(ask(consumer, "POST", f"{path}/defer", json=later), "refused")
    assert refused["code"] == "not-the-provider"
    assert ask(provider, "POST", f"{path}/defer", json=later).status_code == 200
    known = ask(consumer, "GET", f"{path}?consistent=true").json()
    assert (known["disclosure"], known["deferred_until_ms"]) == ("deferred", until_ms)
    wanted = {name: known[name] for name in (*WANTED, "valid_from_ms", "valid_until_ms")}
    shown_by_get = {name: known[name] for name in ("disclosure", "deferred_until_ms")}
    tried = ask(consumer, "POST", f"{path}/amend?dry_run=true", json=wanted | shown_by_get)
    assert tried.json()["allowed"], tried.text
    renewed = ask(consumer, "POST", f"{path}/amend", json=wanted)
    assert renewed.status_code == 200, "a new version keeps the disclosure"
    moved = ask(consumer, "POST", f"{path}/amend", json=wanted | {"deferred_until_ms": until_ms})
    assert "deferred_until_ms needs" in str(problem(moved, "invalid-request"))
    page = f"/console/requests/{grant_id}"
    with httpx2.Client(base_url=provider.url, headers={"Sec-Fetch-Site": "same-origin"}) as browser:
        browser.post(page, data={"secret": provider.tokens["steward"]})
        shown = browser.get(page).text
    assert "then each time it asked about them" in shown
    assert "moved the day from which people see it" in shown
    assert later["reason"] in shown


def test_what_waits_for_a_department_is_listed_for_it(cluster: Cluster) -> None:
    grant_id = granted(cluster, "waited-for")
    provider, consumer = cluster["health"], cluster["housing"]

    def waiting(department: Department) -> dict[str, Any]:
        path = "/v1/grants?awaiting=me&consistent=true"
        items = ask(department, "GET", path).json()["items"]
        return {item["grant_id"]: item["next_action"]["action"] for item in items}

    assert grant_id not in waiting(provider) | waiting(consumer)
    known = ask(consumer, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    wanted = {name: known[name] for name in (*WANTED, "valid_from_ms", "valid_until_ms")}
    amended = ask(consumer, "POST", f"/v1/grants/{grant_id}/amend", json=wanted)
    assert amended.status_code == 200, amended.text
    assert waiting(provider)[grant_id] == "decide" and grant_id not in waiting(consumer)
    ask(provider, "POST", f"/v1/grants/{grant_id}/ask", json={"reason": "why?"})
    assert waiting(consumer)[grant_id] == "answer" and grant_id not in waiting(provider)


def test_the_beginning_of_an_id_will_do_if_it_means_one_thing(cluster: Cluster) -> None:
    node = cluster["health"]
    grant_id = granted(cluster, "shortened")
    short = grant_id[:16]
    for path in ("grants", "records"):
        assert grant_id in ask(node, "GET", f"/v1/{path}/{short}?consistent=true").text
    asked = {"reason": "enough"}
    assert ask(node, "POST", f"/v1/grants/{short}/suspend", json=asked).status_code == 200
    problem(ask(node, "GET", "/v1/grants/ffffffff"), "not-found")


def test_a_suspended_grant_names_the_departments_that_have_to_resume_it(cluster: Cluster) -> None:
    node, grant_id = cluster["health"], granted(cluster, "rests")
    stopped = ask(node, "POST", f"/v1/grants/{grant_id}/suspend", json={"reason": "a question"})
    assert stopped.status_code == 200, stopped.text
    known = ask(node, "GET", f"/v1/grants/{grant_id}?consistent=true").json()
    assert known["suspended_by"] == ["health"]
    page = f"/console/requests/{grant_id}"
    with httpx2.Client(base_url=node.url, headers={"Sec-Fetch-Site": "same-origin"}) as browser:
        browser.post(page, data={"secret": node.tokens["steward"]})
        shown = browser.get(page).text
    assert "Nothing goes out until each department that suspended it has resumed it" in shown


def test_a_query_beyond_its_limit_is_refused_before_it_is_sent(cluster: Cluster) -> None:
    query = {"where": {"id_number": "x" * QUERY_BYTES_MAX}}
    wanted = {"grant_id": granted(cluster, "asked-much"), "case": "c", "query": query}
    wanted |= {"purpose": "dpv:RequestedServiceProvision"}
    node = cluster["housing"]
    verdict = ask(node, "POST", "/v1/exchanges?dry_run=true", json=wanted).json()
    refused = problem(ask(node, "POST", "/v1/exchanges", json=wanted), "denied")
    assert verdict["code"] == refused["code"] == "query-refused" and not verdict["allowed"]
    assert verdict["detail"] == refused["detail"] and str(QUERY_BYTES_MAX) in refused["detail"]
