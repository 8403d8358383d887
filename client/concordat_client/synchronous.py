"""The client for programs without asyncio. `client/generate.py` made this file: change the other."""

import os
import re
import secrets
from threading import Lock
from time import sleep
from collections.abc import Generator, Iterator, Callable, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any, Self, TypeVar, cast

import httpx2

from concordat_client.commitments import ResponseVerifier, verify_request_commitment
from concordat_client.encoding import File, read_bytes, from_base64, array
from concordat_client.errors import (
    CODES,
    ConcordatError,
    NodeBehind,
    LedgerForked,
    Problem,
    InvalidProof,
    ResponseMismatch,
    NodeUnreachable,
)
from concordat_client.hashing import is_consistent
from concordat_client.checkpoint_store import CheckpointStore, needs_consistency_proof
from concordat_client.models import (
    ExchangeResult,
    Dataset,
    Decision,
    Event,
    Grant,
    PartialApproval,
    GrantRequest,
    Value,
    WriteResult,
)
from concordat_client.proofs import check_proof
from concordat_client.receipts import find_receipt, verify_checkpoint, parse_inclusion_proof
from concordat_client.trust import Checkpoint, TrustRoot, VoterMismatch

Found = TypeVar("Found")

TRIES_MAX = 7
"""Limit of the times that a request is sent. With the pauses between, a node may restart for 15
s."""

TRYING_S_MAX = 120.0
"""No try begins later than this after the first one: a node that hangs costs a minute each time."""

STREAM_TRIES_MAX = 20
"""Limit of the reconnections of an event stream that brings nothing: two to three minutes."""

STREAM_HEARD_S = 10.0
"""A connection that brought something and lasted this long was no failed try. A node sends a
heartbeat after ten silent seconds."""

PAUSE_S_MAX = 10.0
"""Longest pause before another try. If a node asks for more, its problem is raised."""

TRANSIENT = frozenset({"too-many-requests", "busy", "no-leader", "unknown-outcome", "unreachable"})
"""Problems that end by themselves: the same request is sent again."""

GATEWAY = frozenset({502, 503, 504})
"""Statuses with which a proxy says that the node did not answer, as while the node restarts."""

LEADERLESS_TRIES_MAX = 3
"""Tries of a read that wants everything committed. After them the node shows what it has: without
a leader nobody can say more. An election takes about a second."""

_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""The form of a bearer token (RFC 6750 §2.1)."""

ELSEWHERE = frozenset({"node-behind", "not-found", "blocks-missing"})
"""Codes of answers that another node of the department would not give, or this one a moment later.

A department may run several nodes behind one address, so each request may meet another one.
"""

ELSEWHERE_TRIES_MAX = 20
ELSEWHERE_PAUSE_S = 0.2
"""Limit of the times that it is asked again in such a case, and the pause before each: 4 s."""

REQUEST_ID = "X-Request-Id"
"""Header with a random ID for each attempt. The node echoes it in its response."""


@dataclass(frozen=True, slots=True)
class _ProcessState:
    """The resources of a client that must not be shared across a fork."""

    http: httpx2.Client
    checkpoint_lock: Lock = field(default_factory=Lock)


class Client:
    """A client of the department's own node, with an app's token.

    With a genesis file it checks receipts, checkpoints and proof files, and that the ledger only
    grows. It does not check the catalogue, grants and events.

    The client is fork-safe: each process opens its own connections, and never uses or closes those
    of its parent. A response is accepted only if it carries the ID of its request.
    """

    def __init__(
        self,
        url: str,
        token: str,
        *,
        genesis: File | None = None,
        voters: File | None = None,
        checkpoint_file: str | Path | None = None,
        http_factory: Callable[[], httpx2.Client] | None = None,
    ) -> None:
        """Make a client. url: the node's address, as http://127.0.0.1:8400. token: its secret, also
        with blanks or a line end around it, as a file has it.

        genesis: the ledger's genesis file, as path or bytes. voters: its voter chain, as path or
        bytes; without it, the client asks the node for it once the voters have changed. memory: the
        file that remembers the newest checkpoint, by default beside the genesis file with `.seen`
        at the end; if the genesis is given as bytes, by default only this client remembers it.
        http_factory: creates an HTTP client with other timeouts or certificates. It is called once
        in each process and must return a new client each time. Raises ConcordatError for files that
        cannot be used, for an address without http:// or https://, and for what is no token.
        """
        if not url.lower().startswith(("http://", "https://")):
            raise ConcordatError(
                "The node's address does not begin with http:// or https://.",
                code="unreachable",
                remedy="Correct the address.",
            )
        token = token.strip()
        if _TOKEN.fullmatch(token) is None:  # an error never repeats it
            raise ConcordatError("The token has characters that no token has.", code="no-token")
        self._http_factory = http_factory or partial(
            httpx2.Client, timeout=60, trust_env=False
        )
        # A child keeps what it inherits referenced but unused: finalizing it could shut down
        # sockets that the parent still uses.
        self._states: dict[int, _ProcessState] = {}
        self._inherited_streams: list[object] = []
        self._url = url.rstrip("/").removesuffix("/v1")
        self._headers = {"Authorization": f"Bearer {token}"}
        self._trust: TrustRoot | None = None
        if genesis is not None:
            self._genesis = read_bytes(genesis)
            self._trust = TrustRoot(self._genesis, voters)
            if checkpoint_file is None and not isinstance(genesis, bytes):
                checkpoint_file = f"{genesis}.seen"
            seen = None if checkpoint_file is None else Path(checkpoint_file)
            self._memory = CheckpointStore(seen, *self._trust.ledger_ids)
            self._has_shown = False  # has the node shown a checkpoint that this client accepts?

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections that this process has opened."""
        if state := self._states.get(os.getpid()):
            state.http.close()

    def _state(self) -> _ProcessState:
        """Return the connection pool and lock of this process, creating them on first use."""
        pid = os.getpid()
        # setdefault is atomic. A lock here could be inherited in the locked state.
        return self._states.get(pid) or self._states.setdefault(
            pid, _ProcessState(self._http_factory())
        )

    # Exchanges.

    def exchange(
        self,
        grant_id: str,
        *,
        purpose: str,
        case: str,
        query: Mapping[str, Any] | None = None,
        fields: list[str] | None = None,
        actor: str | None = None,
        idempotency_key: str | None = None,
    ) -> ExchangeResult:
        """Get data under a grant.

        purpose: the grant's. case: the number under which this department finds the exchange again.
        query: as in docs/reference/http-api.md, {"where": {"id_number": "SYN-000100"}}. fields: by
        default all granted ones. actor: a pseudonym of the official or service that acts, by
        default the token's name. idempotency_key: names this exchange (1 to 64 printable characters). For ten
        minutes, a retry with this key gets the same answer and receipt, also after a restart of the
        app. By default each call is a new exchange. Raises ConcordatError.
        """
        body: dict[str, Any] = {"grant_id": grant_id, "purpose": purpose, "case": case}
        body |= {"query": dict(query or {}), "fields": fields}
        body |= {} if actor is None else {"actor": actor}
        if self._trust is not None and not self._has_shown:
            self.get_checkpoint()  # else the exchange could count, and its answer be refused
            self._has_shown = True
        seen = None if self._trust is None or idempotency_key is not None else self._memory.read()
        answer = _answer(self._post("/v1/exchanges", body, idempotency_key))
        if self._trust is None:
            return answer
        receipt = self.verify_receipt(answer)
        if not receipt["grant_id"].startswith(grant_id):
            raise InvalidProof("the receipt is under another grant")
        verify_request_commitment(answer, query or {}, fields, receipt)
        if seen is not None and answer.leaf_index < seen.tree_size:
            raise InvalidProof("the answer is older than the question")
        return replace(answer, receipt=receipt)

    def iter_rows(self, answer: ExchangeResult) -> Iterator[dict[str, Value]]:
        """Yield all rows of an exchange as dictionaries by field. Reads further pages as needed.

        Raises InvalidProof after the last row if the receipt does not commit to these rows.
        """
        receipt = answer.receipt if answer.next else None  # a single page was checked as it came
        contents = ResponseVerifier(answer)
        while True:
            if receipt is not None:
                contents.add(answer.rows)
            for row in answer:
                yield row
            if answer.next is None:
                break
            path = f"/v1/exchanges/{answer.exchange_id}/rows"
            page = partial(self._read, path, start=answer.next)
            exchange_id, answer = answer.exchange_id, _answer(self._known(page))
            if answer.exchange_id != exchange_id:
                raise ResponseMismatch("the page belongs to another exchange")
        if receipt is not None:
            contents.verify(receipt)

    def list_exchanges(self, case: str, *, reason: str = "") -> Iterator[dict[str, Any]]:
        """List the department's exchanges under a case number, and who acted.

        reason: why you look. It goes on the ledger first, where all members read it.
        The token has to be a steward's or an auditor's.
        """
        for each in self._pages("/v1/exchanges", case=case, reason=reason):
            yield each

    def verify_receipt(self, answer: ExchangeResult) -> dict[str, Any]:
        """Return the exchange's receipt, if it is on the certified ledger and commits to the rows.

        For a large answer, `iter_rows` compares the rows once it has read all. Raises InvalidProof,
        LedgerForked or NodeBehind if the node does not show it.
        """
        return self._known(partial(self._check, answer))

    def _check(self, answer: ExchangeResult) -> dict[str, Any]:
        trust = self._trusted()
        path = f"/v1/records/{answer.receipt_record}"
        record = self._read(path)
        shown = self._read(f"{path}/inclusion")
        newest = self._newest()
        raw, exchange_id = from_base64(record.get("raw")), bytes.fromhex(answer.exchange_id)
        place = parse_inclusion_proof(shown)
        if place[1] != answer.leaf_index:
            raise InvalidProof("the receipt is elsewhere on the ledger")
        tree, receipt = find_receipt(raw, exchange_id, place, trust.ledger_ids)
        if newest.tree_size < tree[0]:
            raise NodeBehind(newest.tree_size, tree[0])
        if not self._continues(tree, (newest.tree_size, newest.root)):
            raise InvalidProof("the receipt is not on the certified ledger")
        if answer.next is None:
            contents = ResponseVerifier(answer)
            contents.add(answer.rows)
            contents.verify(receipt)
        return receipt

    def get_checkpoint(self) -> Checkpoint:
        """Get the node's newest checkpoint, check that enough voters signed it, and remember it.

        Raises InvalidProof, LedgerForked or NodeBehind.
        """
        return self._known(self._newest)

    def _newest(self) -> Checkpoint:
        self._trusted()
        # Without the lock, an older checkpoint could arrive after a newer one.
        with self._state().checkpoint_lock:
            while True:
                old = self._memory.read()
                note = self._get("/v1/checkpoint")
                found = self._judge(partial(verify_checkpoint, note.content))
                if needs_consistency_proof(old, found) and old is not None:
                    before, after = (old.tree_size, old.root), (found.tree_size, found.root)
                    if not self._continues(before, after):
                        raise LedgerForked(
                            f"{after[0]} leaves do not continue {before[0]} seen before"
                        )
                if self._memory.compare_and_swap(found, expected=old):
                    return found

    def _trusted(self) -> TrustRoot:
        if self._trust is None:
            raise ConcordatError(
                "Nothing can be checked without a genesis file.",
                code="no-genesis",
            )
        return self._trust

    def _judge(self, check: Callable[[TrustRoot], Found]) -> Found:
        """Return the result of a check. If it does not know the signers, repeat it with the node's
        voter chain."""
        try:
            return check(self._trusted())
        except VoterMismatch:
            trust = TrustRoot(self._genesis, self.get_voter_chain())
            found = check(trust)
        self._trust = trust
        return found

    def _known(self, ask: Callable[[], Found]) -> Found:
        """Ask for something that a node of the department has named, until one knows it."""
        for _ in range(ELSEWHERE_TRIES_MAX):
            try:
                return ask()
            except ConcordatError as error:
                if error.code not in ELSEWHERE:
                    raise
            sleep(ELSEWHERE_PAUSE_S)
        return ask()

    # Proof files.

    def prove_receipt(self, receipt_record: str, exchange_id: str) -> bytes:
        """Get the proof file of an exchange's receipt. Its answer has both ids."""
        path = f"/v1/records/{receipt_record}/proof"
        return self._proof(path, "receipt", exchange_id, exchange_id=exchange_id)

    def prove_record(self, record_id: str) -> bytes:
        """Get the proof file of a record."""
        self._read(f"/v1/records/{record_id}", consistent="true")  # is there one?
        return self._proof(f"/v1/records/{record_id}/proof", "record", record_id)

    def prove_grant(self, grant_id: str) -> bytes:
        """Get the proof file of a grant's terms and status."""
        self.get_grant(grant_id)  # is there one?
        return self._proof(f"/v1/grants/{grant_id}/proof", "grant", grant_id)

    def get_voter_chain(self) -> bytes:
        """Get the voter chain. Proofs need it once the voters have changed."""
        return (self._get("/v1/ledger/voters")).content

    def _proof(self, path: str, kind: str, id_prefix: str, **parameters: str) -> bytes:
        """Get a proof file. With a genesis file, verify it and that it proves the requested ID."""
        data = (self._known(partial(self._get, path, **parameters))).content
        if self._trust is not None:
            proved = self._judge(partial(check_proof, data))
            id_field = "exchange_id" if kind == "receipt" else f"{kind}_id"
            if proved.kind != kind or not proved.facts[id_field].startswith(id_prefix.lower()):
                raise InvalidProof(f"it is not about the requested {kind}")
        return data

    def _continues(self, old: tuple[int, bytes], new: tuple[int, bytes]) -> bool:
        """Return True if the node proves that the tree `new`, as size and root, begins with
        `old`."""
        if old[0] >= new[0]:
            return old == new
        shown = self._read("/v1/ledger/consistency", old=old[0], new=new[0])
        return is_consistent(old, new, array(from_base64, maximum=126)(shown.get("hashes")))

    # Catalogue and grants. Each read shows everything that was committed before it, at any node.
    # Without a leader, it shows what the node has.

    def list_datasets(self, publisher: str | None = None) -> Iterator[Dataset]:
        """List the datasets of the catalogue, or those of one department."""
        for each in self._pages("/v1/datasets", publisher=publisher, consistent="true"):
            yield cast("Dataset", each)

    def describe_dataset(self, publisher: str, name: str) -> dict[str, Any]:
        """Get a dataset's description: each field with its meaning."""
        path = f"/v1/datasets/{publisher}/{name}/description"
        return self._read(path, consistent="true")

    def publish_dataset(self, offer: Mapping[str, Any], *, idempotency_key: str | None = None) -> WriteResult:
        """Offer a dataset to the other departments, with a steward's token. offer: as in
        docs/reference/http-api.md."""
        return _written(self._post("/v1/datasets", dict(offer), idempotency_key))

    def list_grants(self, **filters: str) -> Iterator[Grant]:
        """List grants. filters: `consumer`, `provider`, `status` and others of http-api.md."""
        for each in self._pages("/v1/grants", **{"consistent": "true"} | filters):
            yield cast("Grant", each)

    def get_grant(self, grant_id: str) -> Grant:
        """Get one grant. `allows_exchange` tells whether it allows an exchange now."""
        return cast("Grant", self._read(f"/v1/grants/{grant_id}", consistent="true"))

    def request_grant(self, wanted: GrantRequest, *, idempotency_key: str | None = None) -> WriteResult:
        """Request a grant from a provider. The answer's record id is the grant's id.

        Without a validity, the grant begins now and lasts 365 days.
        """
        return _written(self._post("/v1/grants", dict(wanted), idempotency_key))

    def decide(
        self,
        grant_id: str,
        decision: Decision,
        reason: str | None = None,
        *,
        part: PartialApproval | None = None,
        idempotency_key: str | None = None,
    ) -> WriteResult:
        """Decide about a grant, or comment on it. Some decisions need a reason (http-api.md).

        part: with "approve", approves less than was requested.
        """
        body = dict(part) if part else None if reason is None else {"reason": reason}
        return _written(self._post(f"/v1/grants/{grant_id}/{decision}", body, idempotency_key))

    # Emergencies. The tokens have to be stewards'.

    def declare_emergency(
        self, wanted: GrantRequest, situation: str, *, idempotency_key: str | None = None
    ) -> WriteResult:
        """Declare an emergency, in which a grant lasts days at most. The answer's record id is the
        grant's id. It allows exchanges once its provider has confirmed it."""
        body = {**wanted, "situation": situation}
        return _written(self._post("/v1/emergencies", body, idempotency_key))

    def confirm_emergency(self, grant_id: str, *, idempotency_key: str | None = None) -> WriteResult:
        """Open the data, as its provider."""
        return _written(self._post(f"/v1/emergencies/{grant_id}/confirm", None, idempotency_key))

    def review_emergency(
        self, grant_id: str, verdict: str, findings: str, *, idempotency_key: str | None = None
    ) -> WriteResult:
        """Judge an emergency as the provider. verdict: "justified" or "unjustified"."""
        body = {"verdict": verdict, "findings": findings}
        return _written(self._post(f"/v1/emergencies/{grant_id}/review", body, idempotency_key))

    # Events.

    def stream_events(self, after: str | int = 0, kind: str | None = None) -> Iterator[Event]:
        """Yield certified records as they arrive, without end. After a break there is no gap and no
        repeat.

        after: an event's id, or a block's height. kind: of records, as `grant.revoke`.
        """
        while True:
            pid, stream = os.getpid(), self._events(after, kind)
            try:
                for event in stream:
                    after = event.id
                    yield event
                    if os.getpid() != pid:
                        break  # forked: resume on a connection of this process
            finally:
                if os.getpid() == pid:
                    stream.close()
                else:
                    self._inherited_streams.append(stream)

    def _events(self, after: str | int, kind: str | None) -> Generator[Event, None]:
        parameters = {} if kind is None else {"kind": kind}
        headers: dict[str, str] = {}
        if isinstance(after, int):
            parameters["after_height"] = str(after)
        else:
            headers["Last-Event-ID"] = after
        tries = 0
        while True:
            why = "the stream ended"
            try:
                with self._open(
                    "GET", "/v1/events", headers, params=parameters, timeout=30
                ) as response:
                    if response.is_error:
                        response.read()
                        problem = _problem(response)
                        if problem.kind not in TRANSIENT:
                            raise problem
                        why = problem.detail.rstrip(".")
                    else:
                        began_s = monotonic()
                        try:
                            for event in httpx2.EventSource(response):
                                headers["Last-Event-ID"] = event.id
                                tries = 0
                                yield Event(event.id, cast("dict[str, Any]", event.json()))
                        finally:
                            lasted_s = monotonic() - began_s
                            if response.num_bytes_downloaded and lasted_s >= STREAM_HEARD_S:
                                tries = 0
            except httpx2.TransportError as error:
                why = str(error) or type(error).__name__
            except ResponseMismatch as error:
                why = error.reason
            tries += 1
            if tries == STREAM_TRIES_MAX:
                raise NodeUnreachable(why)
            sleep(_pause_s(tries))

    # Requests.

    def _pages(self, path: str, **filters: str | None) -> Iterator[dict[str, Any]]:
        cursor: str | None = None
        while True:
            page = self._read(path, cursor=cursor, **filters)
            for each in page.get("items", ()):
                yield each
            cursor = page.get("next")
            if cursor is None:
                return

    def _read(self, path: str, **parameters: str | int | None) -> dict[str, Any]:
        return _content(self._get(path, **parameters))

    def _get(self, path: str, **parameters: str | int | None) -> httpx2.Response:
        given = {name: value for name, value in parameters.items() if value is not None}
        return self._send("GET", path, params=given)

    def _post(self, path: str, body: Any, idempotency_key: str | None) -> dict[str, Any]:
        """Send a request. Each try has the same key, so that the node carries it out once."""
        if idempotency_key is not None and not (idempotency_key.isascii() and idempotency_key.isprintable()):
            raise ConcordatError(
                "The key has other characters than printable ones of ASCII.",
                code="invalid-request",
                remedy="Correct the key.",
            )
        headers = {"Idempotency-Key": idempotency_key or secrets.token_hex(16)}
        return _content(self._send("POST", path, json=body, headers=headers))

    def _send(
        self, method: str, path: str, headers: Mapping[str, str] | None = None, **content: Any
    ) -> httpx2.Response:
        latest_s = monotonic() + TRYING_S_MAX
        tries = 0
        while True:
            tries += 1
            error: ConcordatError
            pause_s = _pause_s(tries)
            try:
                with self._open(method, path, headers or {}, **content) as response:
                    response.read()
            except ResponseMismatch as mismatch:
                error = mismatch
            except httpx2.TransportError as broken:
                error = NodeUnreachable(str(broken) or type(broken).__name__)
            else:
                if not response.is_error:
                    return response
                error = _problem(response)
                pause_s = max(pause_s, error.retry_after_s or 0)
                if error.kind == "no-leader" and tries == LEADERLESS_TRIES_MAX:
                    content.get("params", {}).pop("consistent", None)
                if error.kind not in TRANSIENT or pause_s > PAUSE_S_MAX:
                    raise error
            if tries == TRIES_MAX or monotonic() + pause_s > latest_s:
                raise error
            sleep(pause_s)

    @contextmanager
    def _open(
        self, method: str, path: str, headers: Mapping[str, str], **options: Any
    ) -> Iterator[httpx2.Response]:
        """Send a request once and yield its response, with the body still unread.

        Raises:
            ResponseMismatch: The response belongs to another request. Its body is never read, so
                its connection is closed instead of being reused.
            Problem: A successful response has no request ID, so no node has sent it.
        """
        request_id = secrets.token_hex(16)
        headers = {**self._headers, **headers, REQUEST_ID: request_id}
        http, url = self._state().http, f"{self._url}{path}"
        with http.stream(method, url, headers=headers, **options) as response:
            echoed = response.headers.get(REQUEST_ID)
            if echoed not in (None, request_id):
                raise ResponseMismatch("it carries the ID of another request")
            if echoed is None and not response.is_error:  # a proxy's own errors have no ID
                detail = f"the response has no {REQUEST_ID} header, so it is not from a node"
                remedy = f"Check the URL, and that proxies pass {REQUEST_ID} on unchanged."
                raise Problem(
                    response.status_code, "no-node", detail, code="no-node", remedy=remedy
                )
            yield response


def _pause_s(tries: int) -> float:
    return min(PAUSE_S_MAX, 0.25 * 2.0 ** (tries - 1))


def _content(response: httpx2.Response) -> dict[str, Any]:
    """Return the answer's JSON object. Raises Problem if the answer is not a node's."""
    try:
        content = response.json()
    except ValueError:
        content = None
    if not isinstance(content, dict):
        raise _problem(response)
    return content


def _problem(response: httpx2.Response) -> Problem:
    """Return the answer's problem, or one of the client's if the answer is not a node's."""
    status = response.status_code
    try:
        content = response.json()
        kind = str(content["type"]).rpartition(":")[2]
        detail, remedy = str(content["detail"]), str(content["remedy"])
    except (KeyError, TypeError, ValueError):
        content, kind, remedy = {}, "no-node", "Check the address."
        detail = f"what answered with status {status} is no node"
        if status in GATEWAY:
            kind, remedy = "unreachable", CODES["unreachable"][1]
            detail = f"a proxy got no answer from the node (status {status})"
    wait = response.headers.get("Retry-After", "")
    return Problem(
        status,
        kind,
        detail,
        code=str(content.get("code", kind)),
        remedy=remedy,
        retry_after_s=float(wait) if wait.isascii() and wait.isdigit() else None,
    )


def _answer(content: dict[str, Any]) -> ExchangeResult:
    names = [name for name in ExchangeResult.__slots__ if name != "receipt"]  # that is for this client
    values: dict[str, Any] = {name: content.get(name) for name in names}
    return ExchangeResult(**values)


def _written(content: dict[str, Any]) -> WriteResult:
    values: dict[str, Any] = {name: content.get(name) for name in WriteResult.__slots__}
    return WriteResult(**values)
