"""The client against running nodes, including broken connections and malicious nodes."""

import asyncio
import base64
import json
import random
from dataclasses import replace
from functools import partial
from itertools import islice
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
    Problem,
    ResponseMismatch,
    TrustRoot,
    check_proof,
    synchronous,
)
from concordat_client.checkpoint_store import CheckpointStore
from concordat_client.trust import Anchor, Checkpoint
from conformance.verifiers.differential import VerifierComparison, flip_bits
from support.dev_consortium import (
    ADA,
    PURPOSE,
    DevConsortium,
    DroppingTransport,
    LeaderlessTransport,
    TamperingTransport,
    TruncatingTransport,
    build_problem_response,
)
from support.mutations import find_misleading_mutations

from cli.main import main
from contracts.catalogue import QueryRefused
from ledger.genesis import parse_genesis_file
from node.web.handlers import problems

pytestmark = pytest.mark.slow


def create_client(
    node: DevConsortium,
    checkpoint_file: Path | None = None,
    transport: httpx2.BaseTransport | None = None,
) -> Client:
    """Create a client. Given a checkpoint file, it verifies the node's responses."""
    http = httpx2.Client(transport=transport or httpx2.HTTPTransport())
    genesis = node.genesis if checkpoint_file else None
    return Client(
        node.url,
        node.token,
        genesis=genesis,
        checkpoint_file=checkpoint_file,
        http_factory=lambda: http,
    )


def build_grant_request(node: DevConsortium) -> GrantRequest:
    """Build a grant request that matches the existing grant."""
    with create_client(node) as client:
        known = client.get_grant(node.grant_id)
    names = ("provider", "dataset", "fields", "purpose", "legal_basis")
    times = ("valid_from_ms", "valid_until_ms")
    return GrantRequest(**{name: known[name] for name in (*names, *times)})  # type: ignore[typeddict-item,literal-required]


def test_exchange_returns_verified_receipt(node: DevConsortium, tmp_path: Path) -> None:
    with create_client(node, tmp_path / "seen") as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        (row,) = answer
        assert row["name"] == "Ada Example"
        assert answer.receipt and answer.receipt["exchange_id"] == answer.exchange_id
        assert answer.receipt["provider"] == "registry" and answer.receipt["rows"] == 10
        seen = client.get_checkpoint()
    assert json.loads((tmp_path / "seen").read_text())["root"] == seen.root.hex()


@pytest.mark.parametrize("named", [{"dataset": "registry/other"}, {"purpose": "dpv:Marketing"}])
def test_client_verifies_the_choice_of_the_grant(
    node: DevConsortium, tmp_path: Path, named: dict[str, str]
) -> None:
    honest = {"dataset": "registry/residents", "purpose": PURPOSE}

    class SubstitutingTransport(httpx2.HTTPTransport):
        def handle_request(self, request: httpx2.Request) -> httpx2.Response:
            if request.method == "POST":
                body = json.loads(request.content) | honest
                del request.headers["content-length"]
                request = httpx2.Request("POST", request.url, headers=request.headers, json=body)
            return super().handle_request(request)

    with create_client(node, tmp_path / "seen", SubstitutingTransport()) as client:
        assert client.exchange(honest["dataset"], case="A-1", query=ADA).grant_id == node.grant_id
        dataset, purpose = (honest | named).values()
        with pytest.raises(InvalidProof, match=f"another {next(iter(named))}"):
            client.exchange(dataset, purpose=purpose, case="A-1", query=ADA)


def test_async_client_returns_verified_receipt(node: DevConsortium, tmp_path: Path) -> None:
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
            return [row["name"] for row in answers[0]]

    assert asyncio.run(ask()) == ["Ada Example"]


def test_exchanges_are_found_by_case_and_actor(node: DevConsortium) -> None:
    with Client(node.url, "cct_dev-service-desk-app") as client:
        answer = client.exchange(
            node.grant_id, purpose=PURPOSE, case="C-3", query=ADA, actor="official-17"
        )
    with create_client(node) as client:
        (found,) = client.list_exchanges("C-3", reason="a complaint")
    assert (found["exchange_id"], found["actor"]) == (answer.exchange_id, "official-17")


def test_refusal_has_code_and_remedy(node: DevConsortium) -> None:
    with create_client(node) as client, pytest.raises(Problem) as caught:
        client.exchange(node.grant_id, purpose="dpv:Marketing", case="A-1", query=ADA)
    assert caught.value.code == "purpose-mismatch" and caught.value.remedy in str(caught.value)
    born = {"where": {"born": "1990-01-31"}}
    with create_client(node) as client, pytest.raises(Problem, match="does not include") as caught:
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=born)
    assert (caught.value.code, caught.value.remedy) == ("query-refused", QueryRefused.remedy)
    with create_client(node) as client, pytest.raises(ConcordatError, match="genesis"):
        client.get_checkpoint()


def test_lost_response_is_retried_idempotently(node: DevConsortium) -> None:
    transport, request = DroppingTransport(2), build_grant_request(node)
    with create_client(node) as client:
        before = [each["grant_id"] for each in client.list_grants(consumer="service-desk")]
    with create_client(node, transport=transport) as client:
        written = client.request_grant(request)
        assert len(transport.keys) == 3 and len(set(transport.keys)) == 1 and transport.keys[0]
        found = [each["grant_id"] for each in client.list_grants(consumer="service-desk")]
    assert sorted(found) == sorted([*before, written.record_id])


@pytest.mark.parametrize("status", [None, 502, 503, 504])
def test_exchange_retried_behind_proxy_is_a_new_exchange(
    node: DevConsortium, status: int | None
) -> None:
    with create_client(node) as client:
        before = client.get_grant(node.grant_id)["exchanges"]
    transport = DroppingTransport(2, status=status)
    with create_client(node, transport=transport) as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        assert transport.keys == [None, None, None]
        assert [row["name"] for row in answer] == ["Ada Example"]
        assert client.get_grant(node.grant_id)["exchanges"] == before + 3


def test_event_stream_waits_for_node_behind_proxy(
    node: DevConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "sleep", lambda _: None)
    with create_client(node, transport=DroppingTransport(2, status=502)) as client:
        assert next(iter(client.stream_events())).id


def test_base_url_may_end_with_v1(node: DevConsortium) -> None:
    with Client(f"{node.url}/v1/", node.token) as client:
        assert client.get_grant(node.grant_id)["allows_exchange"]


def test_url_without_scheme_is_rejected_immediately() -> None:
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
def test_malformed_token_is_rejected_and_not_echoed(given: tuple[str, str]) -> None:
    with pytest.raises(ConcordatError) as caught:
        Client(*given)
    assert "cret" not in str(caught.value) and caught.value.remedy


def test_token_is_accepted_as_read_from_file(node: DevConsortium) -> None:
    with Client(node.url, f" {node.token}\r\n") as client:
        assert client.get_grant(node.grant_id)["allows_exchange"]
        with pytest.raises(ConcordatError, match="Correct the key"):
            client.decide(node.grant_id, "accept", version=1, idempotency_key="a\nb")


def test_grants_and_catalogue_are_readable_without_leader(
    node: DevConsortium, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "sleep", lambda _: None)
    with create_client(node, transport=LeaderlessTransport()) as client:
        assert client.get_grant(node.grant_id)["allows_exchange"]
        assert "residents" in {each["name"] for each in client.list_datasets("registry")}
        assert "residents" in {each["name"] for each in client.list_datasets(search="residents")}
        assert not list(client.list_datasets(search="residents zeppelins"))


def test_unknown_id_is_not_retried(node: DevConsortium) -> None:
    transport = DroppingTransport(0)
    with create_client(node, transport=transport) as client:
        for number, prove in enumerate((client.prove_record, client.prove_grant), start=1):
            with pytest.raises(Problem) as caught:
                prove("00" * 32)
            assert (caught.value.kind, len(transport.keys)) == ("not-found", number)


def test_misspelled_decision_is_reported(node: DevConsortium) -> None:
    with create_client(node) as client, pytest.raises(Problem, match=r"no route .*/approved\. "):
        client.decide(node.grant_id, "approved")


def test_grant_is_requested_without_validity_period_and_decided(node: DevConsortium) -> None:
    asked = build_grant_request(node)
    del asked["valid_from_ms"], asked["valid_until_ms"]
    with create_client(node) as client:
        grant_id = client.request_grant(asked, idempotency_key="a year").record_id
        assert client.request_grant(asked, idempotency_key="a year").record_id == grant_id
        with pytest.raises(Problem, match=r"body\.reason: Field required"):
            client.decide(grant_id, "retract", version=1)
        client.decide(grant_id, "retract", "was a test", version=1)
        known = client.get_grant(grant_id)
    assert known["valid_until_ms"] - known["valid_from_ms"] == 365 * 86_400_000


def test_event_stream_resumes_without_gaps_or_duplicates(node: DevConsortium) -> None:
    with create_client(node) as client:
        events = list(islice(client.stream_events(), 3))
        whole = [each.id for each in events]
        (later,) = islice(client.stream_events(after=whole[0], kind="grant.approve"), 1)
    assert later.record["kind"] == "grant.approve"
    transport = TruncatingTransport(100 + max(len(json.dumps(each.record)) for each in events))
    with create_client(node, transport=transport) as client:
        assert [each.id for each in islice(client.stream_events(), 3)] == whole
    assert transport.cuts > 0


def flip(content: bytes) -> bytes:
    """Change one byte near the middle."""
    changed = bytearray(content)
    changed[len(changed) // 2] ^= 1
    return bytes(changed)


def flip_record(content: bytes) -> bytes:
    """Change the bytes of the record."""
    found = json.loads(content)
    found["raw"] = base64.b64encode(flip(base64.b64decode(found["raw"]))).decode()
    return json.dumps(found).encode()


def flip_path(content: bytes) -> bytes:
    """Change one hash of an inclusion proof."""
    proof = json.loads(content)
    proof["hashes"][0] = base64.b64encode(flip(base64.b64decode(proof["hashes"][0]))).decode()
    return json.dumps(proof).encode()


def flip_root(note: bytes) -> bytes:
    """Change a checkpoint's root hash. A changed signature line may just be ignored as unknown."""
    origin, size, root, rest = note.split(b"\n", 3)
    return b"\n".join((origin, size, base64.b64encode(flip(base64.b64decode(root))), rest))


@pytest.mark.parametrize("ending", ["/inclusion", "/checkpoint", "a record"])
def test_tampered_receipt_proof_is_rejected(
    ending: str, node: DevConsortium, tmp_path: Path
) -> None:
    with create_client(node) as client:
        answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
    change = {"a record": flip_record, "/inclusion": flip_path, "/checkpoint": flip_root}[ending]
    transport = TamperingTransport(
        answer.receipt_record if ending == "a record" else ending, change
    )
    with create_client(node, tmp_path / "seen") as client:
        client.verify_receipt(answer)
    with create_client(node, tmp_path / "seen", transport) as client, pytest.raises(ConcordatError):
        client.verify_receipt(answer)


def test_client_waits_for_lagging_node(node: DevConsortium, tmp_path: Path) -> None:
    notes: list[bytes] = []

    def late(note: bytes) -> bytes:
        notes.append(note)
        return notes[0] if len(notes) < 4 else note

    with create_client(node, tmp_path / "seen", TamperingTransport("/checkpoint", late)) as client:
        client.get_checkpoint()
        with create_client(node) as plain:
            answer = plain.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        assert client.verify_receipt(answer) and len(notes) >= 4


def test_lookup_with_proof_of_lagging_node_is_verified_by_another(
    node: DevConsortium, tmp_path: Path
) -> None:
    proofs = []

    def late(content: bytes) -> bytes:
        page = json.loads(content)
        proofs.append(page["proof"])
        return json.dumps(page | {"proof": proofs[0]}).encode()

    with create_client(node, tmp_path / "seen", TamperingTransport("/exchanges", late)) as client:
        ask = partial(client.exchange, node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        ask()
        with create_client(node, tmp_path / "seen") as other:
            other.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        answer = ask()
    assert answer.receipt and answer.receipt["exchange_id"] == answer.exchange_id


def test_node_with_forked_history_is_rejected(
    node: DevConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "LAG_DELAY_S", 0)
    checkpoint_file = tmp_path / "seen"
    with create_client(node, checkpoint_file) as client:
        newest = client.get_checkpoint()
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        client.get_checkpoint()
    true = json.loads(checkpoint_file.read_text())
    smaller = {"height": newest.height, "tree_size": newest.tree_size}
    lies = {
        "an older tree that is none of this one's": (smaller, LedgerForked),
        "another tree of the same size": ({"root": "00" * 32}, LedgerForked),
        "a longer ledger": ({"tree_size": true["tree_size"] + 1_000}, NodeBehind),
        "another ledger": ({"ledger_id": "00" * 32}, ConcordatError),
        "nothing": ({"more": 1}, ConcordatError),
    }
    for name, (change, refusal) in lies.items():
        checkpoint_file.write_text(json.dumps(true | change))
        with pytest.raises(refusal), create_client(node, checkpoint_file) as client:
            pytest.fail(f"{name}: {client.get_checkpoint()}")
    checkpoint_file.write_text(json.dumps(true | smaller | {"root": newest.root.hex()}))
    with create_client(node, checkpoint_file) as client:
        assert client.get_checkpoint().tree_size >= true["tree_size"]


def test_failure_to_persist_checkpoint_is_reported(node: DevConsortium, tmp_path: Path) -> None:
    with create_client(node, tmp_path / "missing" / "seen") as client:
        with pytest.raises(ConcordatError, match="can write to") as caught:
            client.get_checkpoint()
        assert caught.value.code == "checkpoint-file-unusable"


@pytest.mark.parametrize(
    ("kind", "remedy"), [("catching-up", "another node"), ("another ledger", "current ledger")]
)
def test_client_requests_no_data_if_it_cannot_verify_receipt(
    kind: str, remedy: str, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "LAG_DELAY_S", 0)
    genesis = (project / "tests/conformance/vectors" / "proofs" / "genesis.json").read_bytes()
    methods = set()

    def answer(request: httpx2.Request) -> httpx2.Response:
        methods.add(request.method)
        if kind == "another ledger":
            note = f"concordat/{'0' * 64}\n1\n{'A' * 43}=\nheight 1\n\n"
            headers = {"X-Request-Id": request.headers["X-Request-Id"]}
            return httpx2.Response(200, text=note, headers=headers)
        return build_problem_response(problems.Problem(kind, "block 3 of 10"))

    http = httpx2.Client(transport=httpx2.MockTransport(answer))
    with (
        Client("http://node", "cct_any", genesis=genesis, http_factory=lambda: http) as client,
        pytest.raises(ConcordatError, match=remedy),
    ):
        client.exchange("00" * 32, purpose=PURPOSE, case="A-1")
    assert methods == {"GET"}


def test_node_with_different_genesis_is_rejected(
    node: DevConsortium, tmp_path: Path, project: Path
) -> None:
    genesis = project / "tests/conformance/vectors" / "proofs" / "genesis.json"
    checkpoint_file = tmp_path / "seen"
    with (
        Client(node.url, node.token, genesis=genesis, checkpoint_file=checkpoint_file) as client,
        pytest.raises(InvalidProof, match="another ledger"),
    ):
        client.get_checkpoint()


def test_rows_not_committed_to_by_receipt_are_rejected(node: DevConsortium, tmp_path: Path) -> None:
    transport = TamperingTransport("/exchanges", lambda content: content.replace(b"Ada", b"Eva"))
    with (
        create_client(node, tmp_path / "seen", transport) as client,
        pytest.raises(InvalidProof, match="the rows do not match"),
    ):
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)


@pytest.mark.parametrize(("next_row", "error"), [(0, ResponseMismatch), (1, InvalidProof)])
def test_forged_rows_that_claim_a_further_page_are_rejected(
    node: DevConsortium, tmp_path: Path, next_row: int, error: type[Exception]
) -> None:
    class ForgingTransport(httpx2.HTTPTransport):
        last_page: dict[str, object]

        def handle_request(self, request: httpx2.Request) -> httpx2.Response:
            headers = {"X-Request-ID": request.headers["X-Request-ID"]}
            if request.url.path.endswith("/rows"):
                return httpx2.Response(200, headers=headers, json=self.last_page)
            response = super().handle_request(request)
            if request.url.path != "/v1/exchanges":
                return response
            page = json.loads(response.read().replace(b"Ada", b"Eva"))
            self.last_page = page | {"rows": []}
            return httpx2.Response(200, headers=headers, json=page | {"next": next_row})

    with create_client(node, tmp_path / "seen", ForgingTransport()) as client, pytest.raises(error):
        client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)


def test_changed_exchange_response_is_refused_or_returned_unchanged(
    node: DevConsortium, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(synchronous, "LAG_DELAY_S", 0)

    class ReplayingTransport(httpx2.HTTPTransport):
        page: object = None

        def handle_request(self, request: httpx2.Request) -> httpx2.Response:
            if request.url.path != "/v1/exchanges":
                return super().handle_request(request)
            if self.page is None:
                self.page = json.loads(super().handle_request(request).read())
            headers = {"X-Request-ID": request.headers["X-Request-ID"]}
            return httpx2.Response(200, headers=headers, json=self.page)

    transport = ReplayingTransport()
    with create_client(node, tmp_path / "seen", transport) as client:

        def show(page: object) -> object:
            transport.page = page
            (tmp_path / "seen").unlink(missing_ok=True)  # or the receipt would predate the request
            try:
                result = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
            except ConcordatError:
                return None
            # Like a grant's other terms, its row filter is only the node's statement.
            return replace(result, row_filter_digest=None), result.receipt

        show(None)
        assert find_misleading_mutations(transport.page, show) == []


def test_replayed_response_is_rejected(node: DevConsortium, tmp_path: Path) -> None:
    answers: list[bytes] = []

    def first(content: bytes) -> bytes:
        answers.append(content)
        return answers[0]

    bob = {"where": {"id_number": "SYN-0002"}}
    with create_client(node, tmp_path / "seen", TamperingTransport("/exchanges", first)) as client:
        ask = partial(client.exchange, node.grant_id, purpose=PURPOSE, case="A-1")
        assert ask(query=ADA).receipt
        with pytest.raises(InvalidProof, match="another query"):
            ask(query=bob)
        with pytest.raises(InvalidProof, match="another query"):
            ask(query=ADA, fields=["name"])
        with pytest.raises(InvalidProof, match="predates the request"):
            ask(query=ADA)


@pytest.mark.parametrize("damage", ["another file", "a changed fingerprint"])
def test_wrong_genesis_file_is_reported_instead_of_invalid_proof(
    damage: str, project: Path, tmp_path: Path
) -> None:
    proofs = project / "tests/conformance/vectors" / "proofs"
    wrong = tmp_path / "wrong.json"
    genesis = json.loads((proofs / "genesis.json").read_text())
    content = {"a": 1} if damage == "another file" else genesis | {"fingerprint": "1"}
    wrong.write_text(json.dumps(content))
    with pytest.raises(InvalidProof, match=r"genesis file '.*wrong\.json'") as caught:
        check_proof(proofs / "grant.json", wrong)
    assert "another proof" not in str(caught.value)


def get_exchange_status(node: DevConsortium, exchange_id: str, **parameters: str) -> int:
    """Return the HTTP status of a lookup of one exchange."""
    return httpx2.get(
        f"{node.url}/v1/exchanges/{exchange_id}",
        params=parameters,
        headers={"Authorization": f"Bearer {node.token}"},
        trust_env=False,
        verify=False,
    ).status_code


def test_application_sees_only_its_own_exchanges(node: DevConsortium) -> None:
    as_app = replace(node, token="cct_dev-service-desk-app")
    shown = {}
    for each in (node, as_app):
        with create_client(each) as client:
            answer = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
        shown[each.token] = get_exchange_status(as_app, answer.exchange_id)
    assert shown == {node.token: 404, as_app.token: 200}
    assert get_exchange_status(node, answer.exchange_id, reason="a complaint") == 200


def test_files_are_accepted_as_paths_or_bytes(node: DevConsortium, tmp_path: Path) -> None:
    content = node.genesis.read_bytes()
    with create_client(node, tmp_path / "seen") as client:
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
            assert client.get_checkpoint().tree_size > answer.leaf_index
        for given in (proof, tmp_path / "proof", str(tmp_path / "proof")):
            assert check_proof(given, genesis) == check_proof(given, TrustRoot(genesis, voters))
    assert sorted(each.name for each in tmp_path.glob("*.seen")) == ["genesis.seen"]
    with pytest.raises(ConcordatError, match=r"missing' cannot be read: No such") as caught:
        Client(node.url, node.token, genesis=tmp_path / "missing")
    assert caught.value.code == "file-unreadable" and "as bytes" in caught.value.remedy


def test_verifiers_agree_on_proofs_served_by_node(node: DevConsortium, tmp_path: Path) -> None:
    with create_client(node) as client:
        result = client.exchange(node.grant_id, purpose=PURPOSE, case="A-1", query=ADA)
    comparison = VerifierComparison(parse_genesis_file(node.genesis.read_bytes()))
    target = [node.url, "--token", node.token, "--genesis", str(node.genesis)]
    subjects = dict.fromkeys(("grant", "receipts", "record"), node.grant_id)
    subjects["receipt"] = result.exchange_id
    for kind, subject in subjects.items():
        path = tmp_path / f"{kind}.json"
        done = CliRunner().invoke(main, ["audit", "prove", kind, subject, *target, "-o", str(path)])
        assert done.exit_code == 0, done.output
        assert comparison.compare_verdicts(path.read_bytes())
        for changed in flip_bits(path.read_bytes(), random.Random(1), 200):
            assert not comparison.compare_verdicts(changed)
    assert comparison.counts["accepted"] >= 4


def test_processes_sharing_checkpoint_file_agree_on_history(tmp_path: Path) -> None:
    one, other = (CheckpointStore(tmp_path / "seen", bytes(32)) for _ in "12")
    first, left, right = (Checkpoint(*numbers, bytes(32)) for numbers in ((1, 1), (2, 3), (2, 4)))
    assert one.read() is None
    assert one.compare_and_swap(first, expected=None)
    assert not other.compare_and_swap(right, expected=None)
    assert other.read() == first
    assert other.compare_and_swap(left, expected=first)
    assert not one.compare_and_swap(right, expected=first)
    assert one.read() == left


@pytest.mark.parametrize("file", ["seen", None])
def test_store_keeps_what_another_caller_has_stored(tmp_path: Path, file: str | None) -> None:
    store = CheckpointStore(tmp_path / file if file else None, bytes(32))
    first, second = Checkpoint(1, 1, bytes(32)), Checkpoint(2, 3, bytes(32))
    lower, higher = (Anchor(height, ((bytes(32),),), 0) for height in (1, 2))
    assert store.compare_and_swap(first, expected=None, anchor=higher)
    assert not store.compare_and_swap(second, expected=None, anchor=higher)
    assert not store.compare_and_swap(second, expected=first, anchor=lower)
    assert (store.read(), store.read_anchor()) == (first, higher)


def test_checkpoint_file_is_reset_for_successor_ledger(tmp_path: Path) -> None:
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
