"""The client for programs with asyncio. `synchronous.py` is made from this file."""

import os
import re
import secrets
from asyncio import Lock, sleep
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any, Self, TypeVar, cast

import httpx2

from concordat_client.contents import Contents, check_question
from concordat_client.encoding import File, content_of, from_base64, many
from concordat_client.errors import (
    CODES,
    ConcordatError,
    NodeBehind,
    OtherHistory,
    Problem,
    ProofRefused,
    ResponseMismatch,
    Unreachable,
)
from concordat_client.hashing import continues
from concordat_client.memory import Memory, needs_proof
from concordat_client.models import (
    Answer,
    Dataset,
    Decision,
    Event,
    Grant,
    GrantPart,
    GrantRequest,
    Value,
    Written,
)
from concordat_client.proofs import check_proof
from concordat_client.receipts import find_receipt, read_checkpoint, read_path
from concordat_client.trust import Checkpoint, Trust, VoterMismatch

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

    http: httpx2.AsyncClient
    checkpoint_lock: Lock = field(default_factory=Lock)


class AsyncClient:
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
        memory: str | Path | None = None,
        http_factory: Callable[[], httpx2.AsyncClient] | None = None,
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
            httpx2.AsyncClient, timeout=60, trust_env=False
        )
        # A child keeps what it inherits referenced but unused: finalizing it could shut down
        # sockets that the parent still uses.
        self._states: dict[int, _ProcessState] = {}
        self._inherited_streams: list[object] = []
        self._url = url.rstrip("/").removesuffix("/v1")
        self._headers = {"Authorization": f"Bearer {token}"}
        self._trust: Trust | None = None
        if genesis is not None:
            self._genesis = content_of(genesis)
            self._trust = Trust(self._genesis, voters)
            if memory is None and not isinstance(genesis, bytes):
                memory = f"{genesis}.seen"
            seen = None if memory is None else Path(memory)
            self._memory = Memory(seen, *self._trust.ledger_ids)
            self._has_shown = False  # has the node shown a checkpoint that this client accepts?

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the connections that this process has opened."""
        if state := self._states.get(os.getpid()):
            await state.http.aclose()

    def _state(self) -> _ProcessState:
        """Return the connection pool and lock of this process, creating them on first use."""
        pid = os.getpid()
        # setdefault is atomic. A lock here could be inherited in the locked state.
        return self._states.get(pid) or self._states.setdefault(
            pid, _ProcessState(self._http_factory())
        )

    # Exchanges.

    async def exchange(
        self,
        grant_id: str,
        *,
        purpose: str,
        case: str,
        query: Mapping[str, Any] | None = None,
        fields: list[str] | None = None,
        actor: str | None = None,
        key: str | None = None,
    ) -> Answer:
        """Get data under a grant.

        purpose: the grant's. case: the number under which this department finds the exchange again.
        query: as in docs/reference/http-api.md, {"where": {"id_number": "SYN-000100"}}. fields: by
        default all granted ones. actor: a pseudonym of the official or service that acts, by
        default the token's name. key: names this exchange (1 to 64 printable characters). For ten
        minutes, a retry with this key gets the same answer and receipt, also after a restart of the
        app. By default each call is a new exchange. Raises ConcordatError.
        """
        body: dict[str, Any] = {"grant_id": grant_id, "purpose": purpose, "case": case}
        body |= {"query": dict(query or {}), "fields": fields}
        body |= {} if actor is None else {"actor": actor}
        if self._trust is not None and not self._has_shown:
            await self.checkpoint()  # else the exchange could count, and its answer be refused
            self._has_shown = True
        seen = None if self._trust is None or key is not None else self._memory.read()
        answer = _answer(await self._post("/v1/exchanges", body, key))
        if self._trust is None:
            return answer
        receipt = await self.check(answer)
        if not receipt["grant_id"].startswith(grant_id):
            raise ProofRefused("the receipt is under another grant")
        check_question(answer, query or {}, fields, receipt)
        if seen is not None and answer.leaf_index < seen.tree_size:
            raise ProofRefused("the answer is older than the question")
        return replace(answer, receipt=receipt)

    async def rows(self, answer: Answer) -> AsyncIterator[dict[str, Value]]:
        """Yield all rows of an exchange as dictionaries by field. Reads further pages as needed.

        Raises ProofRefused after the last row if the receipt does not commit to these rows.
        """
        receipt = answer.receipt if answer.next else None  # a single page was checked as it came
        contents = Contents(answer)
        while True:
            if receipt is not None:
                contents.add(answer.rows)
            for row in answer:
                yield row
            if answer.next is None:
                break
            path = f"/v1/exchanges/{answer.exchange_id}/rows"
            page = partial(self._read, path, start=answer.next)
            exchange_id, answer = answer.exchange_id, _answer(await self._known(page))
            if answer.exchange_id != exchange_id:
                raise ResponseMismatch("the page belongs to another exchange")
        if receipt is not None:
            contents.check(receipt)

    async def exchanges(self, case: str, *, reason: str = "") -> AsyncIterator[dict[str, Any]]:
        """List the department's exchanges under a case number, and who acted.

        reason: why you look. It goes on the ledger first, where all members read it.
        The token has to be a steward's or an auditor's.
        """
        async for each in self._pages("/v1/exchanges", case=case, reason=reason):
            yield each

    async def check(self, answer: Answer) -> dict[str, Any]:
        """Return the exchange's receipt, if it is on the certified ledger and commits to the rows.

        For a large answer, `rows` compares the rows once it has read all. Raises ProofRefused,
        OtherHistory or NodeBehind if the node does not show it.
        """
        return await self._known(partial(self._check, answer))

    async def _check(self, answer: Answer) -> dict[str, Any]:
        trust = self._trusted()
        path = f"/v1/records/{answer.receipt_record}"
        record = await self._read(path)
        shown = await self._read(f"{path}/inclusion")
        newest = await self._newest()
        raw, exchange_id = from_base64(record.get("raw")), bytes.fromhex(answer.exchange_id)
        place = read_path(shown)
        if place[1] != answer.leaf_index:
            raise ProofRefused("the receipt is elsewhere on the ledger")
        tree, receipt = find_receipt(raw, exchange_id, place, trust.ledger_ids)
        if newest.tree_size < tree[0]:
            raise NodeBehind(newest.tree_size, tree[0])
        if not await self._continues(tree, (newest.tree_size, newest.root)):
            raise ProofRefused("the receipt is not on the certified ledger")
        if answer.next is None:
            contents = Contents(answer)
            contents.add(answer.rows)
            contents.check(receipt)
        return receipt

    async def checkpoint(self) -> Checkpoint:
        """Get the node's newest checkpoint, check that enough voters signed it, and remember it.

        Raises ProofRefused, OtherHistory or NodeBehind.
        """
        return await self._known(self._newest)

    async def _newest(self) -> Checkpoint:
        self._trusted()
        # Without the lock, an older checkpoint could arrive after a newer one.
        async with self._state().checkpoint_lock:
            while True:
                old = self._memory.read()
                note = await self._get("/v1/checkpoint")
                found = await self._judge(partial(read_checkpoint, note.content))
                if needs_proof(old, found) and old is not None:
                    before, after = (old.tree_size, old.root), (found.tree_size, found.root)
                    if not await self._continues(before, after):
                        raise OtherHistory(
                            f"{after[0]} leaves do not continue {before[0]} seen before"
                        )
                if self._memory.keep(found, after=old):
                    return found

    def _trusted(self) -> Trust:
        if self._trust is None:
            raise ConcordatError(
                "Nothing can be checked without a genesis file.",
                code="no-genesis",
            )
        return self._trust

    async def _judge(self, check: Callable[[Trust], Found]) -> Found:
        """Return the result of a check. If it does not know the signers, repeat it with the node's
        voter chain."""
        try:
            return check(self._trusted())
        except VoterMismatch:
            trust = Trust(self._genesis, await self.voters())
            found = check(trust)
        self._trust = trust
        return found

    async def _known(self, ask: Callable[[], Awaitable[Found]]) -> Found:
        """Ask for something that a node of the department has named, until one knows it."""
        for _ in range(ELSEWHERE_TRIES_MAX):
            try:
                return await ask()
            except ConcordatError as error:
                if error.code not in ELSEWHERE:
                    raise
            await sleep(ELSEWHERE_PAUSE_S)
        return await ask()

    # Proof files.

    async def prove_receipt(self, receipt_record: str, exchange_id: str) -> bytes:
        """Get the proof file of an exchange's receipt. Its answer has both ids."""
        path = f"/v1/records/{receipt_record}/proof"
        return await self._proof(path, "receipt", exchange_id, exchange_id=exchange_id)

    async def prove_record(self, record_id: str) -> bytes:
        """Get the proof file of a record."""
        await self._read(f"/v1/records/{record_id}", consistent="true")  # is there one?
        return await self._proof(f"/v1/records/{record_id}/proof", "record", record_id)

    async def prove_grant(self, grant_id: str) -> bytes:
        """Get the proof file of a grant's terms and status."""
        await self.grant(grant_id)  # is there one?
        return await self._proof(f"/v1/grants/{grant_id}/proof", "grant", grant_id)

    async def voters(self) -> bytes:
        """Get the voter chain. Proofs need it once the voters have changed."""
        return (await self._get("/v1/ledger/voters")).content

    async def _proof(self, path: str, kind: str, id_prefix: str, **parameters: str) -> bytes:
        """Get a proof file. With a genesis file, verify it and that it proves the requested ID."""
        data = (await self._known(partial(self._get, path, **parameters))).content
        if self._trust is not None:
            proved = await self._judge(partial(check_proof, data))
            id_field = "exchange_id" if kind == "receipt" else f"{kind}_id"
            if proved.kind != kind or not proved.facts[id_field].startswith(id_prefix.lower()):
                raise ProofRefused(f"it is not about the requested {kind}")
        return data

    async def _continues(self, old: tuple[int, bytes], new: tuple[int, bytes]) -> bool:
        """Return True if the node proves that the tree `new`, as size and root, begins with
        `old`."""
        if old[0] >= new[0]:
            return old == new
        shown = await self._read("/v1/ledger/consistency", old=old[0], new=new[0])
        return continues(old, new, many(from_base64, most=126)(shown.get("hashes")))

    # Catalogue and grants. Each read shows everything that was committed before it, at any node.
    # Without a leader, it shows what the node has.

    async def datasets(self, publisher: str | None = None) -> AsyncIterator[Dataset]:
        """List the datasets of the catalogue, or those of one department."""
        async for each in self._pages("/v1/datasets", publisher=publisher, consistent="true"):
            yield cast("Dataset", each)

    async def describe(self, publisher: str, name: str) -> dict[str, Any]:
        """Get a dataset's description: each field with its meaning."""
        path = f"/v1/datasets/{publisher}/{name}/description"
        return await self._read(path, consistent="true")

    async def publish(self, offer: Mapping[str, Any], *, key: str | None = None) -> Written:
        """Offer a dataset to the other departments, with a steward's token. offer: as in
        docs/reference/http-api.md."""
        return _written(await self._post("/v1/datasets", dict(offer), key))

    async def grants(self, **filters: str) -> AsyncIterator[Grant]:
        """List grants. filters: `consumer`, `provider`, `status` and others of http-api.md."""
        async for each in self._pages("/v1/grants", **{"consistent": "true"} | filters):
            yield cast("Grant", each)

    async def grant(self, grant_id: str) -> Grant:
        """Get one grant. `allows_exchange` tells whether it allows an exchange now."""
        return cast("Grant", await self._read(f"/v1/grants/{grant_id}", consistent="true"))

    async def request_grant(self, wanted: GrantRequest, *, key: str | None = None) -> Written:
        """Request a grant from a provider. The answer's record id is the grant's id.

        Without a validity, the grant begins now and lasts 365 days.
        """
        return _written(await self._post("/v1/grants", dict(wanted), key))

    async def decide(
        self,
        grant_id: str,
        decision: Decision,
        reason: str | None = None,
        *,
        part: GrantPart | None = None,
        key: str | None = None,
    ) -> Written:
        """Decide about a grant, or comment on it. Some decisions need a reason (http-api.md).

        part: with "approve", approves less than was requested.
        """
        body = dict(part) if part else None if reason is None else {"reason": reason}
        return _written(await self._post(f"/v1/grants/{grant_id}/{decision}", body, key))

    # Emergencies. The tokens have to be stewards'.

    async def declare_emergency(
        self, wanted: GrantRequest, situation: str, *, key: str | None = None
    ) -> Written:
        """Declare an emergency, in which a grant lasts days at most. The answer's record id is the
        grant's id. It allows exchanges once its provider has confirmed it."""
        body = {**wanted, "situation": situation}
        return _written(await self._post("/v1/emergencies", body, key))

    async def confirm_emergency(self, grant_id: str, *, key: str | None = None) -> Written:
        """Open the data, as its provider."""
        return _written(await self._post(f"/v1/emergencies/{grant_id}/confirm", None, key))

    async def review_emergency(
        self, grant_id: str, verdict: str, findings: str, *, key: str | None = None
    ) -> Written:
        """Judge an emergency as the provider. verdict: "justified" or "unjustified"."""
        body = {"verdict": verdict, "findings": findings}
        return _written(await self._post(f"/v1/emergencies/{grant_id}/review", body, key))

    # Events.

    async def events(self, after: str | int = 0, kind: str | None = None) -> AsyncIterator[Event]:
        """Yield certified records as they arrive, without end. After a break there is no gap and no
        repeat.

        after: an event's id, or a block's height. kind: of records, as `grant.revoke`.
        """
        while True:
            pid, stream = os.getpid(), self._events(after, kind)
            try:
                async for event in stream:
                    after = event.id
                    yield event
                    if os.getpid() != pid:
                        break  # forked: resume on a connection of this process
            finally:
                if os.getpid() == pid:
                    await stream.aclose()
                else:
                    self._inherited_streams.append(stream)

    async def _events(self, after: str | int, kind: str | None) -> AsyncGenerator[Event, None]:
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
                async with self._open(
                    "GET", "/v1/events", headers, params=parameters, timeout=30
                ) as response:
                    if response.is_error:
                        await response.aread()
                        problem = _problem(response)
                        if problem.kind not in TRANSIENT:
                            raise problem
                        why = problem.detail.rstrip(".")
                    else:
                        began_s = monotonic()
                        try:
                            async for event in httpx2.EventSource(response):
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
                why = error.why
            tries += 1
            if tries == STREAM_TRIES_MAX:
                raise Unreachable(why)
            await sleep(_pause_s(tries))

    # Requests.

    async def _pages(self, path: str, **filters: str | None) -> AsyncIterator[dict[str, Any]]:
        cursor: str | None = None
        while True:
            page = await self._read(path, cursor=cursor, **filters)
            for each in page.get("items", ()):
                yield each
            cursor = page.get("next")
            if cursor is None:
                return

    async def _read(self, path: str, **parameters: str | int | None) -> dict[str, Any]:
        return _content(await self._get(path, **parameters))

    async def _get(self, path: str, **parameters: str | int | None) -> httpx2.Response:
        given = {name: value for name, value in parameters.items() if value is not None}
        return await self._send("GET", path, params=given)

    async def _post(self, path: str, body: Any, key: str | None) -> dict[str, Any]:
        """Send a request. Each try has the same key, so that the node carries it out once."""
        if key is not None and not (key.isascii() and key.isprintable()):
            raise ConcordatError(
                "The key has other characters than printable ones of ASCII.",
                code="invalid-request",
                remedy="Correct the key.",
            )
        headers = {"Idempotency-Key": key or secrets.token_hex(16)}
        return _content(await self._send("POST", path, json=body, headers=headers))

    async def _send(
        self, method: str, path: str, headers: Mapping[str, str] | None = None, **content: Any
    ) -> httpx2.Response:
        latest_s = monotonic() + TRYING_S_MAX
        tries = 0
        while True:
            tries += 1
            error: ConcordatError
            pause_s = _pause_s(tries)
            try:
                async with self._open(method, path, headers or {}, **content) as response:
                    await response.aread()
            except ResponseMismatch as mismatch:
                error = mismatch
            except httpx2.TransportError as broken:
                error = Unreachable(str(broken) or type(broken).__name__)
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
            await sleep(pause_s)

    @asynccontextmanager
    async def _open(
        self, method: str, path: str, headers: Mapping[str, str], **options: Any
    ) -> AsyncIterator[httpx2.Response]:
        """Send a request once and yield its response, with the body still unread.

        Raises:
            ResponseMismatch: The response belongs to another request. Its body is never read, so
                its connection is closed instead of being reused.
            Problem: A successful response has no request ID, so no node has sent it.
        """
        request_id = secrets.token_hex(16)
        headers = {**self._headers, **headers, REQUEST_ID: request_id}
        http, url = self._state().http, f"{self._url}{path}"
        async with http.stream(method, url, headers=headers, **options) as response:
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


def _answer(content: dict[str, Any]) -> Answer:
    names = [name for name in Answer.__slots__ if name != "receipt"]  # that is for this client
    values: dict[str, Any] = {name: content.get(name) for name in names}
    return Answer(**values)


def _written(content: dict[str, Any]) -> Written:
    values: dict[str, Any] = {name: content.get(name) for name in Written.__slots__}
    return Written(**values)
