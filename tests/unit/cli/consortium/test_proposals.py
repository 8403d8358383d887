"""The requests that `concordat consortium` commands send, tested against a fake node."""

import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from cli.main import main
from ledger.signatures import Signer

HEALTH, FISHERIES = "a" * 64, "ab" + "c" * 62
PROPOSAL, OTHER = "5b88423e" + "0" * 56, "5b88423f" + "0" * 56
WRITTEN = "9" * 64
ISSUER = {"url": "https://id.example", "client_id": "my-data", "person_claim": "number"}
CONSENT_WARNING = "permanently ends every consent given by signing in with https://id.example"


def node_view(node_id: str) -> dict[str, Any]:
    return {"node_id": node_id, "rpc_address": "127.0.0.1:1", "role": "voter", "since_height": 0}


CONSORTIUM = {
    "title": "A city",
    "departments": [
        {
            "department": name,
            "title": name,
            "status": "active",
            "keeps_access_log": False,
            "nodes": [node_view(node_id) for node_id in ids],
            "record_keys": ["d" * 64],
            "host": None if ids else {"department": "health", "key": "e" * 64},
        }
        for name, ids in (("fisheries", [FISHERIES]), ("health", [HEALTH]), ("library", []))
    ],
    "voters": [HEALTH],
    "incoming": [],
    "target_voters": [HEALTH],
    "settings": {"byzantine-voters": 0},
    "next_rules": None,
    "portal": "health",
    "resident_number": None,
    "issuers": [ISSUER],
}
SHOWN = {
    "proposal_id": PROPOSAL,
    "proposer": "health",
    "action": {
        "action": "admit-department",
        "enrolment": {
            "department": "parks",
            "title": "Parks",
            "fingerprint": "12345 67890",
            "nodes": [{"node_id": "e" * 64, "rpc_address": "parks:7400"}],
            "record_keys": ["f" * 64],
        },
    },
    "reason": "joins",
    "status": "open",
    "opened_height": 4,
    "decided_height": 4,
    "expires_ms": 1_790_000_000_000,
    "ballots": [
        {"department": "health", "approves": True, "counts": True},
        {"department": "tourism", "approves": False, "counts": False},
    ],
    "approvals": 1,
    "rejections": 0,
    "needed": 2,
    "departments": 3,
    "ends_consents_of": [],
    "retained_evidence": None,
}


class Node(ThreadingHTTPServer):
    """A fake node that serves the data above and records write requests."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.written: list[tuple[str, Any]] = []
        self.answers: dict[str, Any] = {
            "/v1/whoami": {
                "name": "anna",
                "role": "delegate",
                "department": "housing",
                "time_zone": "UTC",
            },
            "/v1/consortium": CONSORTIUM,
            "/v1/proposals": {"items": [SHOWN, SHOWN | {"proposal_id": OTHER}], "next": None},
            f"/v1/proposals/{PROPOSAL}": SHOWN,
            f"/v1/proposals/{WRITTEN}": SHOWN | {"proposal_id": WRITTEN},
        }


class Handler(BaseHTTPRequestHandler):
    """Handles one request to the fake node."""

    server: Node

    def do_GET(self) -> None:
        self._answer(self.server.answers[self.path.partition("?")[0]])

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        content = json.loads(body) if body else None
        if self.headers["Transfer-Encoding"] == "chunked":  # a signed record, in one chunk
            content = self.rfile.read(int(self.rfile.readline(), 16) + len(b"\r\n0\r\n\r\n"))
        self.server.written.append((self.path, content))
        result = {"record_id": WRITTEN, "height": 7, "leaf_index": 9, "certified": True}
        self._answer(self.server.answers.get(f"POST {self.path}", result))

    def log_message(self, *_: Any) -> None:
        """Suppress logging."""

    def _answer(self, value: Any) -> None:
        data = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)


@pytest.fixture
def node() -> Iterator[Node]:
    with Node() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def run_command(node: Node, *arguments: str, code: int = 0) -> str:
    """Run `concordat consortium` against the fake node and return its output."""
    options = ("--url", f"http://127.0.0.1:{node.server_address[1]}", "--token", "cct_x")
    done = CliRunner().invoke(main, ["consortium", *arguments, *options])
    assert done.exit_code == code, done.output
    return done.output


COMMANDS: dict[str, tuple[tuple[str, ...], dict[str, Any]]] = {
    "rename-department": (
        ("health", "Care", "--translation=de=Pflege"),
        {"department": "health", "title": "Care", "translations": {"de": "Pflege"}},
    ),
    "suspend-department": (("health",), {"department": "health", "keep_access_log": False}),
    "resume-department": (("health",), {"department": "health"}),
    "retire-department": (("health",), {"department": "health", "abandon_evidence": False}),
    "retire-node": (("health",), {"node_id": HEALTH}),
    "change-voters": (
        ("--join", "fisheries", "--leave", HEALTH[:12]),
        {"joining": [FISHERIES], "leaving": [HEALTH]},
    ),
    "revoke-key": (("d" * 64,), {"key": "d" * 64}),
    "adopt-document": (
        ("calendar", "health", "d" * 64),
        {"kind": "calendar", "publisher": "health", "document": "d" * 64},
    ),
    "change-setting": (("voters-min", "1"), {"name": "voters-min", "value": 1}),
    "remove-co-approver": (
        ("health/residents", "housing"),
        {"publisher": "health", "dataset": "residents", "department": "housing"},
    ),
    "set-resident-number": (
        ("BSN", "--number-pattern=[0-9]{9}"),
        {"resident_number": {"title": "BSN", "patterns": ["[0-9]{9}"], "translations": {}}},
    ),
    "remove-issuer": (("https://id.example",), {"url": "https://id.example"}),
}


@pytest.mark.parametrize("name", COMMANDS)
def test_proposal_sends_action_and_reason(node: Node, name: str) -> None:
    arguments, parts = COMMANDS[name]
    run_command(node, "propose", name, *arguments, "--reason", "as agreed")
    body = {"action": {"action": name, **parts}, "reason": "as agreed"}
    assert node.written == [("/v1/proposals", body)]


def test_proposal_and_ballot_print_next_step(node: Node) -> None:
    told = run_command(node, "propose", "retire-node", "health", "--reason", "old")
    assert f"proposal {WRITTEN} is open: 1 of 2 required approvals" in told
    assert f"the others vote: `concordat consortium vote {WRITTEN} yes`" in told
    node.answers[f"/v1/proposals/{PROPOSAL}"] = SHOWN | {"status": "decided"}
    told = run_command(node, "vote", PROPOSAL, "yes")
    assert f"proposal {PROPOSAL} is decided" in told and "next" not in told


def test_key_unknown_to_ledger_is_reported_as_awaiting_admission(
    node: Node, tmp_path: Path
) -> None:
    (tmp_path / "record.key").write_text("7" * 64)
    (tmp_path / "record.key").chmod(0o600)
    (tmp_path / "new.json").write_text("{}")
    done = CliRunner().invoke(
        main,
        [
            *("consortium", "add-key", str(tmp_path / "new.json"), "--keys", str(tmp_path)),
            *("--url", f"http://127.0.0.1:{node.server_address[1]}", "--token", "cct_x"),
        ],
    )
    assert done.exit_code == 3 and "has not been admitted yet" in done.output
    assert node.written == []


def test_resident_number_is_never_signed_offline(node: Node, tmp_path: Path) -> None:
    (tmp_path / "record.key").write_text("7" * 64)
    (tmp_path / "record.key").chmod(0o600)
    key = Signer(bytes.fromhex("7" * 64)).public_key.hex()
    node.answers["/v1/consortium"] = CONSORTIUM | {
        "departments": [each | {"record_keys": [key]} for each in CONSORTIUM["departments"]],
        "resident_number": {"title": "BSN", "patterns": ["[0-9]{9}"], "translations": {}},
        "settings": {"record-window-ms": 60_000},
        "time_ms": 0,
        "ledger_id": "a" * 64,
    }
    options = ("health", "--reason", "complaint of 1234.56.782", "--keys", str(tmp_path))
    told = run_command(node, "propose", "resume-department", *options, code=3)
    assert "resident number" in told and node.written == []
    assert "masked" in run_command(node, "propose", "suspend-department", *options)
    [(_, record)] = node.written
    assert b"complaint of ***********" in record


@pytest.mark.parametrize("name", ["admit-department", "admit-node"])
def test_enrolment_file_is_sent_unchanged(node: Node, name: str, tmp_path: Path) -> None:
    file = tmp_path / "enrolment.json"
    file.write_text('{"concordat": "enrolment/1"}')
    run_command(node, "propose", name, str(file), "--reason", "joins")
    [(_, body)] = node.written
    assert body["action"] == {"action": name, "enrolment": {"concordat": "enrolment/1"}}


def test_issuer_is_proposed_from_its_file(node: Node, tmp_path: Path) -> None:
    file = tmp_path / "issuer.json"
    file.write_text(json.dumps(ISSUER | {"portal": "health"}))
    run_command(node, "propose", "add-issuer", str(file), "--reason", "city sign-in")
    [(_, body)] = node.written
    assert body["action"] == {"action": "add-issuer", "portal": "health", "issuer": ISSUER}


@pytest.mark.parametrize(("options", "votes"), [((), False), (("--votes",), True)])
def test_successor_node_votes_only_if_requested(
    node: Node, tmp_path: Path, options: tuple[str, ...], votes: bool
) -> None:
    file = tmp_path / "enrolment.json"
    file.write_text("{}")
    arguments = ("propose", "replace-node", "health", str(file), "--reason", "lost disk")
    run_command(node, *arguments, *options)
    [(_, body)] = node.written
    assert body["action"] == {
        "action": "replace-node",
        "node_id": HEALTH,
        "enrolment": {},
        "votes": votes,
    }


def test_ballots_withdrawals_and_keys_use_correct_routes(node: Node, tmp_path: Path) -> None:
    file = tmp_path / "record-key.json"
    file.write_text('{"key": "00"}')
    run_command(node, "vote", PROPOSAL, "yes")
    run_command(node, "vote", PROPOSAL[:8], "no", code=0)
    run_command(node, "withdraw", PROPOSAL)
    run_command(node, "add-key", str(file))
    run_command(node, "add-key", str(file), "--host", "health")
    run_command(node, "revoke-key", "d" * 64, "--reason", "rotated")
    assert node.written == [
        (f"/v1/proposals/{PROPOSAL}/ballot", {"approves": True}),
        (f"/v1/proposals/{PROPOSAL}/ballot", {"approves": False}),
        (f"/v1/proposals/{PROPOSAL}/withdraw", None),
        ("/v1/keys", {"key": "00"}),
        ("/v1/keys", {"key": "00", "host": "health"}),
        (f"/v1/keys/{'d' * 64}/revoke", {"reason": "rotated"}),
    ]


@pytest.mark.parametrize("text", ["library", "5b8", "5b884", "fish", "a" * 7, "0" * 8])
def test_unknown_or_ambiguous_node_is_rejected(node: Node, text: str) -> None:
    done = CliRunner().invoke(
        main,
        [
            *("consortium", "propose", "retire-node", text, "--reason", "x"),
            *("--url", f"http://127.0.0.1:{node.server_address[1]}", "--token", "cct_x"),
        ],
    )
    assert done.exit_code == 3
    assert node.written == []


def test_status_shows_members_voters_and_proposals(node: Node) -> None:
    shown = run_command(node, "status")
    for word in ("fisheries", "library", "1 of 1 voters", "open proposals"):
        assert word in shown
    node.answers["/v1/consortium"] = CONSORTIUM | {"target_voters": [HEALTH, FISHERIES]}
    assert "a change to 2 is approved and pending" in run_command(node, "status")
    node.answers["/v1/consortium"] = CONSORTIUM | {"incoming": [HEALTH, FISHERIES]}
    assert "changing to 2: both sets must agree" in run_command(node, "status")
    both = json.loads(run_command(node, "status", "--format=json"))
    assert [entry["proposal_id"] for entry in both["proposals"]] == [PROPOSAL, OTHER]


def test_proposal_details_show_fingerprint_and_eligible_voters(node: Node) -> None:
    shown = run_command(node, "status", PROPOSAL)
    for word in ("12345 67890", "health: yes", "tourism: no (does not count)"):
        assert word in " ".join(shown.split())
    assert json.loads(run_command(node, "status", PROPOSAL, "--format=json")) == SHOWN


def warns_of_consents(node: Node, *arguments: str) -> bool:
    return CONSENT_WARNING in " ".join(run_command(node, *arguments).split())


@pytest.mark.parametrize(("portal", "is_warned"), [("health", False), ("library", True)])
def test_proposer_is_warned_if_the_portal_moves(
    node: Node, tmp_path: Path, portal: str, is_warned: bool
) -> None:
    file = tmp_path / "issuer.json"
    file.write_text(json.dumps(ISSUER | {"portal": portal, "client_id": "renamed"}))
    assert warns_of_consents(node, "propose", "add-issuer", str(file), "--reason=x") == is_warned


def test_proposer_is_warned_of_a_removal_that_ends_consents(node: Node) -> None:
    assert warns_of_consents(node, "propose", "remove-issuer", ISSUER["url"], "--reason=x")
    assert warns_of_consents(node, "propose", "retire-department", "health", "--reason=x")
    assert not warns_of_consents(node, "propose", "retire-department", "library", "--reason=x")


@pytest.mark.parametrize("command", [("status",), ("status", PROPOSAL), ("vote", PROPOSAL, "yes")])
def test_voter_is_warned_that_consents_end(node: Node, command: tuple[str, ...]) -> None:
    proposal = SHOWN | {"ends_consents_of": [ISSUER["url"]]}
    node.answers[f"/v1/proposals/{PROPOSAL}"] = proposal
    node.answers["/v1/proposals"] = {"items": [proposal], "next": None}
    assert warns_of_consents(node, *command)


def test_voter_sees_the_checks_of_an_issuer_before_the_ballot(node: Node) -> None:
    path = f"/v1/proposals/{PROPOSAL}"
    action = {"action": "add-issuer", "portal": "health", "issuer": ISSUER}
    node.answers[path] = SHOWN | {"action": action}
    node.answers[f"POST {path}/ballot?dry_run=true"] = {"warnings": ["no auth_time"]}
    shown = run_command(node, "vote", PROPOSAL, "yes")
    assert shown.index("warning: no auth_time") < shown.index("is certified")
