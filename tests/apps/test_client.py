"""The client against running nodes, over lines that break and with nodes that lie."""

import asyncio
import base64
import json
import random
from dataclasses import replace
from functools import partial
from itertools import chain, count, islice
from pathlib import Path

import httpx2
import pytest
from click.testing import CliRunner
from concordat_client import (
    AsyncClient,
    Client,
    ConcordatError,
    GrantRequest,
    InvalidProof,
    LedgerForked,
    NodeBehind,
    NodeUnreachable,
    Problem,
    TrustRoot,
    check_proof,
    synchronous,
)
from concordat_client.checkpoint_store import CheckpointStore
from concordat_client.trust import Checkpoint

from apps.developing import ADA, PURPOSE, Changing, Cutting, Developing, Leaderless, Losing
from apps.verdicts import Comparison, flipped
from cli.main import main
from contracts.catalogue import QueryRefused
from ledger.genesis import parse_genesis_file


def client_of(
    node: Developing, memory: Path | None = None, line: httpx2.BaseTransport | None = None
) -> Client:
    """A client; with a memory it checks what the node says."""
    http = httpx2.Client(transport=line or httpx2.HTTPTransport())
    genesis = node.genesis if memory else None
    return Client(
        node.url, node.token, genesis=genesis, checkpoint_file=memory, http_factory=lambda: http
    )


def wanted(node: Developing) -> GrantRequest:
    """A grant like the one that is there."""
    with client_of(node) as client:
        known = client.get_grant(node.grant_id)
    names = ("provider", "dataset", "fields", "purpose", "legal_basis")
    times = ("valid_from_ms", "valid_until_ms")
    return GrantRequest(**{name: known[name] for name in (*names, *times)})  # type: ignore[typeddict-item,literal-required]


def test_an_exchange_comes_with_a_receipt_that_the_client_has_checked(
    node: Developing, tmp_path: Path
) -> None:
    with client_of(node, tmp_path / "seen") as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        (row,) = client.iter_rows(answer)
        assert row["name"] == "Ada Example"
        assert answer.receipt and answer.receipt["exchange_id"] == answer.exchange_id
        assert answer.receipt["provider"] == "registry" and answer.receipt["rows"] == 10
        seen = client.get_checkpoint()
    assert json.loads((tmp_path / "seen").read_text())["root"] == seen.root.hex()


def test_the_same_works_with_asyncio(node: Developing, tmp_path: Path) -> None:
    async def ask() -> list[object]:
        seen = tmp_path / "seen"
        async with AsyncClient(
            node.url, node.token, genesis=node.genesis, checkpoint_file=seen
        ) as client:
            answers = await asyncio.gather(
                *(
                    client.exchange(node.grant_id, purpose=PURPOSE, case=f"B-{number}", query=ADA)
                    for number in range(5)
                )
            )
            assert len({answer.exchange_id for answer in answers if answer.receipt}) == 5
            assert "residents" in [each["name"] async for each in client.list_datasets("registry")]
            return [row["name"] async for row in client.iter_rows(answers[0])]

    assert asyncio.run(ask()) == ["Ada Example"]


def test_a_department_finds_its_exchanges_by_case_and_who_acted(node: Developing) -> None:
    with client_of(node) as client:
        answer = client.exchange(
            node.grant_id, purpose=PURPOSE, case="C-3", query=ADA, actor="official-17"
        )
        (found,) = client.list_exchanges("C-3", reason="a complaint")
    assert (found["exchange_id"], found["actor"]) == (answer.exchange_id, "official-17")


def test_a_refusal_has_a_code_and_a_remedy(node: Developing) -> None:
    with client_of(node) as client, pytest.raises(Problem) as caught:
        client.exchange(node.grant_id, purpose="dpv:Marketing", case="A-1", query=ADA)
    assert caught.value.code == "purpose-mismatch" and caught.value.remedy in str(caught.value)
    born = {"where": {"born": "1990-01-31"}}
    with client_of(node) as client, pytest.raises(Problem, match="does not include") as caught:
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=born)
    assert (caught.value.code, caught.value.remedy) == ("query-refused", QueryRefused.remedy)
    with client_of(node) as client, pytest.raises(ConcordatError, match="genesis"):
        client.get_checkpoint()


def test_a_lost_answer_is_asked_for_again_and_nothing_happens_twice(node: Developing) -> None:
    line, request = Losing(2), wanted(node)
    with client_of(node) as client:
        before = [each["grant_id"] for each in client.list_grants(consumer="service-desk")]
    with client_of(node, line=line) as client:
        written = client.request_grant(request)
        assert len(line.keys) == 3 and len(set(line.keys)) == 1 and line.keys[0]
        found = [each["grant_id"] for each in client.list_grants(consumer="service-desk")]
    assert sorted(found) == sorted([*before, written.record_id])


@pytest.mark.parametrize("status", [None, 502, 503, 504])
def test_a_lost_exchange_is_one_exchange_also_behind_a_proxy(
    node: Developing, status: int | None
) -> None:
    with client_of(node) as client:
        before = client.get_grant(node.grant_id)["exchanges"]
    line = Losing(2, status=status)
    with client_of(node, line=line) as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        assert len(line.keys) == 3 and len(set(line.keys)) == 1 and line.keys[0]
        assert [row["name"] for row in client.iter_rows(answer)] == ["Ada Example"]
        assert client.get_grant(node.grant_id)["exchanges"] == before + 1


def test_a_node_may_restart_for_15_seconds_before_it_is_given_up(
    node: Developing, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses: list[float] = []
    monkeypatch.setattr(synchronous, "sleep", pauses.append)
    with client_of(node, line=Losing(99)) as client, pytest.raises(NodeUnreachable) as caught:
        client.get_grant(node.grant_id)
    assert "the answer was lost" in str(caught.value)
    assert pauses == sorted(pauses) and 15 <= sum(pauses) < 17
    with client_of(node, line=Losing(99, status=502)) as client, pytest.raises(Problem) as told:
        client.get_grant(node.grant_id)
    assert told.value.code == "unreachable" and "whether the node runs" in told.value.remedy


def test_events_wait_for_a_node_behind_a_proxy(
    node: Developing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "sleep", lambda _: None)
    with client_of(node, line=Losing(2, status=502)) as client:
        assert next(iter(client.stream_events())).id


def test_an_address_with_v1_is_the_nodes_too(node: Developing) -> None:
    with Client(f"{node.url}/v1/", node.token) as client:
        assert client.get_grant(node.grant_id)["allows_exchange"]


def test_an_address_without_a_scheme_is_refused_at_once() -> None:
    with pytest.raises(ConcordatError, match="does not begin with http://"):
        Client("127.0.0.1:8400", "cct_any")


@pytest.mark.parametrize(
    "given",
    [
        ("http://127.0.0.1:1", "cct_se\ncret"),
        ("http://127.0.0.1:1", ""),
        ("cct_secret", "http://x:1"),
    ],
)
def test_what_is_no_token_is_refused_at_once_and_never_repeated(given: tuple[str, str]) -> None:
    with pytest.raises(ConcordatError) as caught:
        Client(*given)
    assert "cret" not in str(caught.value) and caught.value.remedy


def test_a_token_is_taken_as_its_file_has_it(node: Developing) -> None:
    with Client(node.url, f" {node.token}\r\n") as client:
        assert client.get_grant(node.grant_id)["allows_exchange"]
        with pytest.raises(ConcordatError, match="Correct the key"):
            client.decide(node.grant_id, "accept", idempotency_key="a\nb")


def test_grants_and_catalogue_are_read_without_a_leader(
    node: Developing, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "_pause_s", lambda _: 0)
    with client_of(node, line=Leaderless()) as client:
        assert client.get_grant(node.grant_id)["allows_exchange"]
        assert "residents" in {each["name"] for each in client.list_datasets("registry")}


def test_an_id_that_nobody_knows_is_asked_for_once(node: Developing) -> None:
    line = Losing(0)
    with client_of(node, line=line) as client:
        for number, prove in enumerate((client.prove_record, client.prove_grant), start=1):
            with pytest.raises(Problem) as caught:
                prove("00" * 32)
            assert (caught.value.kind, len(line.keys)) == ("not-found", number)


def test_a_mistyped_decision_is_named(node: Developing) -> None:
    with client_of(node) as client, pytest.raises(Problem, match=r"no address .*/approved\. "):
        client.decide(node.grant_id, "approved")


def test_a_grant_is_asked_for_without_a_validity_and_decided(node: Developing) -> None:
    asked = wanted(node)
    del asked["valid_from_ms"], asked["valid_until_ms"]
    with client_of(node) as client:
        grant_id = client.request_grant(asked, idempotency_key="a year").record_id
        assert client.request_grant(asked, idempotency_key="a year").record_id == grant_id
        with pytest.raises(Problem, match=r"body\.reason: Field required"):
            client.decide(grant_id, "retract")
        client.decide(grant_id, "retract", "was a test")
        known = client.get_grant(grant_id)
    assert known["valid_until_ms"] - known["valid_from_ms"] == 365 * 86_400_000


def test_events_go_on_after_each_break_without_gap_or_repeat(node: Developing) -> None:
    with client_of(node) as client:
        events = list(islice(client.stream_events(), 3))
        whole = [each.id for each in events]
        (later,) = islice(client.stream_events(after=whole[0], kind="grant.approve"), 1)
    assert later.record["kind"] == "grant.approve"
    line = Cutting(100 + max(len(json.dumps(each.record)) for each in events))
    with client_of(node, line=line) as client:
        assert [each.id for each in islice(client.stream_events(), 3)] == whole
    assert line.cuts > 0


@pytest.mark.parametrize("lasting_s", [3_600.0, 1.0])
def test_connections_that_bring_heartbeats_for_a_while_are_no_failed_tries(
    lasting_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = count(step=lasting_s)
    monkeypatch.setattr(synchronous, "monotonic", lambda: next(clock))
    monkeypatch.setattr(synchronous, "sleep", lambda _: None)
    answers = chain([b":\n\n"] * 2 * synchronous.STREAM_TRIES_MAX, [b"id: 7/0\ndata: {}\n\n"])

    def answer(request: httpx2.Request) -> httpx2.Response:
        headers = {"Content-Type": "text/event-stream"}
        headers["X-Request-Id"] = request.headers["X-Request-Id"]
        return httpx2.Response(200, headers=headers, content=iter([next(answers)]))

    http = httpx2.Client(transport=httpx2.MockTransport(answer))
    with Client("http://node", "cct_any", http_factory=lambda: http) as client:
        if lasting_s > synchronous.STREAM_HEARD_S:
            assert next(iter(client.stream_events(kind="grant.revoke"))).id == "7/0"
        else:
            with pytest.raises(NodeUnreachable):
                next(iter(client.stream_events(kind="grant.revoke")))


def flip(content: bytes) -> bytes:
    """Some byte near the middle is another."""
    changed = bytearray(content)
    changed[len(changed) // 2] ^= 1
    return bytes(changed)


def flip_record(content: bytes) -> bytes:
    """The record's bytes are others."""
    found = json.loads(content)
    found["raw"] = base64.b64encode(flip(base64.b64decode(found["raw"]))).decode()
    return json.dumps(found).encode()


def flip_path(content: bytes) -> bytes:
    """Change one hash of an inclusion proof."""
    proof = json.loads(content)
    proof["hashes"][0] = base64.b64encode(flip(base64.b64decode(proof["hashes"][0]))).decode()
    return json.dumps(proof).encode()


@pytest.mark.parametrize("ending", ["/inclusion", "/checkpoint", "a record"])
def test_a_node_that_changes_what_proves_a_receipt_is_not_believed(
    ending: str, node: Developing, tmp_path: Path
) -> None:
    with client_of(node) as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
    change = {"a record": flip_record, "/inclusion": flip_path}.get(ending, flip)
    line = Changing(answer.receipt_record if ending == "a record" else ending, change)
    with client_of(node, tmp_path / "seen") as client:
        client.verify_receipt(answer)
    with client_of(node, tmp_path / "seen", line) as client, pytest.raises(ConcordatError):
        client.verify_receipt(answer)


def test_a_node_that_is_a_moment_behind_is_waited_for(node: Developing, tmp_path: Path) -> None:
    notes: list[bytes] = []

    def late(note: bytes) -> bytes:
        notes.append(note)
        return notes[0] if len(notes) < 4 else note

    with client_of(node, tmp_path / "seen", Changing("/checkpoint", late)) as client:
        client.get_checkpoint()
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        assert answer.receipt and len(notes) >= 4


def test_a_node_with_another_history_is_refused(
    node: Developing, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "ELSEWHERE_PAUSE_S", 0)
    memory = tmp_path / "seen"
    with client_of(node, memory) as client:
        newest = client.get_checkpoint()
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        client.get_checkpoint()
    true = json.loads(memory.read_text())
    smaller = {"height": newest.height, "tree_size": newest.tree_size}
    lies = {
        "an older tree that is none of this one's": (smaller, LedgerForked),
        "another tree of the same size": ({"root": "00" * 32}, LedgerForked),
        "a longer ledger": ({"tree_size": true["tree_size"] + 1_000}, NodeBehind),
        "another ledger": ({"ledger_id": "00" * 32}, ConcordatError),
        "nothing": ({"more": 1}, ConcordatError),
    }
    for name, (change, refusal) in lies.items():
        memory.write_text(json.dumps(true | change))
        with pytest.raises(refusal), client_of(node, memory) as client:
            pytest.fail(f"{name}: {client.get_checkpoint()}")
    memory.write_text(json.dumps(true | smaller | {"root": newest.root.hex()}))
    with client_of(node, memory) as client:
        assert client.get_checkpoint().tree_size >= true["tree_size"]


def test_a_checkpoint_that_cannot_be_kept_is_no_silent_loss(
    node: Developing, tmp_path: Path
) -> None:
    with client_of(node, tmp_path / "missing" / "seen") as client:
        with pytest.raises(ConcordatError, match="Name a file") as caught:
            client.get_checkpoint()
        assert caught.value.code == "checkpoint-file-unusable"


@pytest.mark.parametrize(
    ("kind", "remedy"), [("blocks-missing", "Try again"), ("another ledger", "present ledger")]
)
def test_a_client_requests_no_data_whose_receipt_it_could_not_check(
    kind: str, remedy: str, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "ELSEWHERE_PAUSE_S", 0)
    genesis = (project / "tests" / "vectors" / "proofs" / "genesis.json").read_bytes()
    methods = set()

    def answer(request: httpx2.Request) -> httpx2.Response:
        methods.add(request.method)
        if kind == "another ledger":
            note = f"concordat/{'0' * 64}\n1\n{'A' * 43}=\nheight 1\n\n"
            headers = {"X-Request-Id": request.headers["X-Request-Id"]}
            return httpx2.Response(200, text=note, headers=headers)
        problem = {"type": f"urn:concordat:{kind}", "detail": kind, "remedy": "Try again."}
        return httpx2.Response(503, json=problem)

    http = httpx2.Client(transport=httpx2.MockTransport(answer))
    with (
        Client("http://node", "cct_any", genesis=genesis, http_factory=lambda: http) as client,
        pytest.raises(ConcordatError, match=remedy),
    ):
        client.exchange("00" * 32, purpose=PURPOSE, case="A-1")
    assert methods == {"GET"}


def test_another_genesis_refuses_the_node(node: Developing, tmp_path: Path, project: Path) -> None:
    genesis = project / "tests" / "vectors" / "proofs" / "genesis.json"
    memory = tmp_path / "seen"
    with (
        Client(node.url, node.token, genesis=genesis, checkpoint_file=memory) as client,
        pytest.raises(InvalidProof, match="another ledger"),
    ):
        client.get_checkpoint()


def test_rows_that_the_receipt_does_not_commit_to_are_refused(
    node: Developing, tmp_path: Path
) -> None:
    line = Changing("/exchanges", lambda content: content.replace(b"Ada", b"Eva"))
    with (
        client_of(node, tmp_path / "seen", line) as client,
        pytest.raises(InvalidProof, match="the rows are not those"),
    ):
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)


def test_an_old_answer_is_no_answer_to_a_later_question(node: Developing, tmp_path: Path) -> None:
    answers: list[bytes] = []

    def first(content: bytes) -> bytes:
        answers.append(content)
        return answers[0]

    bob = {"where": {"id_number": "SYN-0002"}}
    with client_of(node, tmp_path / "seen", Changing("/exchanges", first)) as client:
        ask = partial(client.exchange, node.grant_id, purpose=PURPOSE, case="A-1")
        assert ask(query=ADA).receipt
        with pytest.raises(InvalidProof, match="another question"):
            ask(query=bob)
        with pytest.raises(InvalidProof, match="another question"):
            ask(query=ADA, fields=["name"])
        with pytest.raises(InvalidProof, match="older than the question"):
            ask(query=ADA)


def test_a_retry_with_a_key_gets_the_old_answer(node: Developing, tmp_path: Path) -> None:
    with client_of(node, tmp_path / "seen") as client:
        ask = partial(
            client.exchange, node.grant_id, purpose=PURPOSE, case="A-1", idempotency_key="mine"
        )
        assert ask(query=ADA) == ask(query=ADA)


@pytest.mark.parametrize("damage", ["another file", "a changed fingerprint"])
def test_a_wrong_genesis_file_is_named_and_the_proof_is_not_blamed(
    damage: str, project: Path, tmp_path: Path
) -> None:
    proofs = project / "tests" / "vectors" / "proofs"
    wrong = tmp_path / "wrong.json"
    genesis = json.loads((proofs / "genesis.json").read_text())
    content = {"a": 1} if damage == "another file" else genesis | {"fingerprint": "1"}
    wrong.write_text(json.dumps(content))
    with pytest.raises(InvalidProof, match=r"genesis file '.*wrong\.json'") as caught:
        check_proof(proofs / "grant.json", wrong)
    assert "another proof" not in str(caught.value)


def status(node: Developing, exchange_id: str, **parameters: str) -> int:
    """How the node answers a question for one exchange."""
    return httpx2.get(
        f"{node.url}/v1/exchanges/{exchange_id}",
        params=parameters,
        headers={"Authorization": f"Bearer {node.token}"},
        trust_env=False,
        verify=False,
    ).status_code


def test_an_app_is_shown_its_own_exchanges_alone(node: Developing) -> None:
    as_app = replace(node, token="cct_dev-service-desk-app")
    shown = {}
    for each in (node, as_app):
        with client_of(each) as client:
            answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        shown[each.token] = status(as_app, answer.exchange_id)
    assert shown == {node.token: 404, as_app.token: 200}
    assert status(node, answer.exchange_id, reason="a complaint") == 200


def test_files_are_given_as_paths_or_bytes(node: Developing, tmp_path: Path) -> None:
    content = node.genesis.read_bytes()
    with client_of(node, tmp_path / "seen") as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        proof, voters = (
            client.prove_receipt(answer.receipt_record, answer.exchange_id),
            client.get_voter_chain(),
        )
    for name, data in {"proof": proof, "voters": voters, "genesis": content}.items():
        (tmp_path / name).write_bytes(data)
    folder = tmp_path / "genesis"
    for genesis in (content, folder, str(folder)):
        with Client(node.url, node.token, genesis=genesis, voters=voters) as client:
            assert client.verify_receipt(answer)["exchange_id"] == answer.exchange_id
            assert client.get_checkpoint().height >= answer.height
        for given in (proof, tmp_path / "proof", str(tmp_path / "proof")):
            assert check_proof(given, genesis) == check_proof(given, TrustRoot(genesis, voters))
    assert sorted(each.name for each in tmp_path.glob("*.seen")) == ["genesis.seen"]
    with pytest.raises(ConcordatError, match=r"missing' cannot be read: No such") as caught:
        Client(node.url, node.token, genesis=tmp_path / "missing")
    assert caught.value.code == "file-unreadable" and "as bytes" in caught.value.remedy


def test_both_verifiers_agree_on_what_a_node_proves(node: Developing, tmp_path: Path) -> None:
    with client_of(node) as client:
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
    comparison = Comparison(parse_genesis_file(node.genesis.read_bytes()))
    target = [node.url, "--token", node.token, "--genesis", str(node.genesis)]
    questions = {"readers": "--dataset=registry/residents", "timeline": f"--grant={node.grant_id}"}
    for question, option in questions.items():
        folder = tmp_path / question
        command = ["audit", "ask", question, *target, option, "--proof", str(folder)]
        done = CliRunner().invoke(main, command)
        assert done.exit_code == 0, done.output
        for path in sorted(set(folder.iterdir()) - {folder / "voters.json"}):
            assert comparison.judge(path.read_bytes())
            for changed in flipped(path.read_bytes(), random.Random(1), 200):
                assert not comparison.judge(changed)
    assert comparison.counts["accepted"] >= 4


def test_processes_that_share_a_memory_agree_on_one_history(tmp_path: Path) -> None:
    one, other = (CheckpointStore(tmp_path / "seen", bytes(32)) for _ in "12")
    first, left, right = (Checkpoint(*numbers, bytes(32)) for numbers in ((1, 1), (2, 3), (2, 4)))
    assert one.read() is None
    assert one.compare_and_swap(first, expected=None)
    assert not other.compare_and_swap(right, expected=None)
    assert other.read() == first
    assert other.compare_and_swap(left, expected=first)
    assert not one.compare_and_swap(right, expected=first)
    assert one.read() == left


def test_a_memory_begins_anew_with_the_ledger_that_continues_its_own(tmp_path: Path) -> None:
    old, new = bytes(32), b"n" * 32
    CheckpointStore(tmp_path / "seen", old).compare_and_swap(
        Checkpoint(3, 5, bytes(32)), expected=None
    )
    with pytest.raises(ConcordatError, match="not this ledger"):
        CheckpointStore(tmp_path / "seen", new)
    continued, later = CheckpointStore(tmp_path / "seen", new, old), Checkpoint(2, 4, bytes(32))
    assert continued.read() is None
    assert continued.compare_and_swap(later, expected=None)
    assert continued.read() == later
