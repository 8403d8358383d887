"""The blocking client. Do not edit: `client/generate.py` generates this file."""

import math
import os
import re
import secrets
import ssl
import warnings
from threading import Lock
from time import sleep
from collections.abc import (
    Generator,
    Iterator,
    Awaitable,
    Callable,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import date
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any, Literal, Self, cast
from urllib.parse import quote

import httpx2

from .bundles import check_bundle, encode_document, write_bundle
from .checkpoint_store import CheckpointStore, needs_consistency_proof
from .commitments import (
    verify_file_commitment,
    verify_request_commitment,
    verify_response_commitment,
)
from .downloads import Download
from .encoding import File, array, from_base64, read_text_file
from .errors import (
    ConcordatError,
    InvalidArgument,
    InvalidProof,
    LedgerForked,
    NodeBehind,
    NodeUnreachable,
    Problem,
    ResponseMismatch,
    UnconfirmedProof,
)
from .hashing import is_consistent
from .lookups import WINDOW_SIZE, LookupRun
from .models import (
    Dataset,
    Decision,
    Event,
    ExchangeResult,
    ExportProgress,
    ExportResult,
    Grant,
    GrantRequest,
    LookupProgress,
    LookupResult,
    PartialApproval,
    WriteResult,
)
from .prefixes import Prefixes, Tree
from .proofs import VerifiedProof, check_proof
from .queries import encode_query
from .receipts import (
    confirm_checkpoint,
    find_receipt,
    parse_attached_proof,
    parse_inclusion_proof,
    verify_grant_request,
)
from .responses import (
    ID_PATTERN,
    is_from_service,
    parse_exchange_result,
    parse_export_result,
    parse_object,
    parse_problem,
    parse_write_result,
)
from .retries import RETRY_PERIOD_S, Backoff, is_retryable
from .trust import Anchor, Checkpoint, TrustRoot, VoterMismatch

ANCHOR_AGE_MAX_S = 600
"""Seconds after which the client fetches a new trust anchor from its node."""

TIMEOUT = httpx2.Timeout(60, connect=5)
"""Default timeouts of an attempt, in seconds."""

CALL_TIMEOUT = httpx2.Timeout(60, connect=5, read=660)
"""Default timeouts of a service call, in seconds. The provider decides how long its service has."""

DEADLINE_MARGIN_S = 10
"""How much longer than a request's deadline the client waits, so that it gets the node's error."""

STREAM_RETRY_PERIOD_S = 150.0
"""Seconds for which an event stream tries to reconnect. No user waits for it."""

STREAM_HEALTHY_S = 10.0
"""A stream that received data and stayed open this long resets the backoff.

A node sends a heartbeat after ten idle seconds.
"""

CONSISTENT_READ_ATTEMPTS_MAX = 3
"""Attempts at a consistent read before falling back to a possibly stale read.

Without a leader, no node can serve a consistent read. An election takes about a second.
"""

_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""Syntax of a bearer token (RFC 6750 §2.1)."""

LAG_CODES = frozenset({"node-behind", "not-found"})
"""Error codes that replication lag can cause.

A department may run several nodes behind a load balancer, so consecutive requests may reach nodes
at different heights.
"""

LAG_RETRIES_MAX = 20
LAG_DELAY_S = 0.2
"""Maximum retries after such an error, and the delay before each: 4 s in total."""

POLL_INTERVAL_S_MAX = 0.25
"""Maximum delay between two requests for the state of an export job."""

PLAN_PATH = "/v1/lookups/plan"

PROOF_HEADER = "Concordat-Proof-From"
"""Asks for the receipt's proof with the rows. A node of 0.5.0 ignores it."""

REQUEST_ID_HEADER = "X-Request-Id"
"""Header with a random ID for each attempt. The node echoes it in its response."""

RETRY_HEADER = "Concordat-Retry"
"""Marks a request whose earlier attempt may have been executed.

Only the node knows whether a service call is safe to repeat. It refuses the retry if it is not.
"""

_UNSENT_ERRORS = (httpx2.ConnectError, httpx2.ConnectTimeout, httpx2.PoolTimeout)

_CA_REMEDY = "Set SSL_CERT_FILE to a PEM file of the CA that issued the node's certificate."
_DEFECT_REMEDY = (
    "Ask the node's operator for certificates that conform to RFC 5280. The CA's needs "
    "basicConstraints=critical,CA:TRUE, keyUsage=critical,keyCertSign and subjectKeyIdentifier. "
    "The node's needs authorityKeyIdentifier, and must allow serverAuth. Both need SHA-256, and "
    "an EC key or an RSA key of at least 2048 bits."
)
_CERTIFICATE_REMEDIES = {  # by OpenSSL's X509_V_ERR_* code
    **dict.fromkeys((26, 32, 66, 67, 68, *range(78, 95)), _DEFECT_REMEDY),
    **dict.fromkeys((9, 10), "If this machine's clock is right, the node needs a new certificate."),
    **dict.fromkeys((62, 64), "Use a host name from the node's certificate in the URL."),
}


@dataclass(frozen=True, slots=True)
class _ProcessState:
    """The resources of a client that must not be shared across a fork."""

    http: httpx2.Client
    voter_chain_lock: Lock = field(default_factory=Lock)


class Client:
    """Client for the HTTP API of the department's own node.

    With a genesis file, the client verifies receipts, checkpoints and proof files, and that the
    ledger is append-only. It does not verify the catalogue, grants or events.

    Create one client and share it between threads or tasks, because its first lookup needs several
    requests. Later ones need one, whose response has the proof of the receipt.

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
        trusted: Sequence[Anchor] = (),
        checkpoint_file: str | Path | None = None,
        http_factory: Callable[[], httpx2.Client] | None = None,
        retry_period_s: float = RETRY_PERIOD_S,
    ) -> None:
        """Create a client. No connection is opened until the first request.

        Args:
            url: The node's base URL, such as `http://127.0.0.1:8400`.
            token: A bearer token. Surrounding whitespace is ignored.
            genesis: The ledger's genesis file, as a path or bytes. Enables verification.
            voters: The ledger's voter chain, as a path or bytes. The node's own chain must
                follow from its trust anchor. If omitted, the node's first chain is trusted.
            trusted: Further trust anchors of this ledger, which must confirm every result.
            checkpoint_file: Where to persist the latest verified checkpoint. Defaults to the
                genesis path plus `.seen`, or to memory only if `genesis` is bytes.
            http_factory: Creates an HTTP client with custom timeouts or certificates. It is called
                once per process and must return a new client each time. The default client trusts
                the CAs in the file `SSL_CERT_FILE`, if that environment variable is set.
            retry_period_s: No retry starts later than this many seconds after a request's first
                failure. The default outlasts the restart of a node. Use a few seconds if a user
                is waiting, and 0 to disable retries. Event streams have their own period.

        Raises:
            ConcordatError: The URL, the token or one of the files is invalid.
        """
        if not url.lower().startswith(("http://", "https://")):
            raise ConcordatError(
                "The node's URL does not begin with http:// or https://.",
                code="unreachable",
                remedy="Correct the URL.",
            )
        token = token.strip()
        if _TOKEN.fullmatch(token) is None:  # never include the token in the error
            raise ConcordatError("The token contains invalid characters.", code="no-token")
        self._http_factory = http_factory or partial(_create_http_client, url)
        self._call_options: dict[str, Any] = {} if http_factory else {"timeout": CALL_TIMEOUT}
        self._retry_period_s = retry_period_s
        # A child keeps what it inherits referenced but unused: finalizing it could shut down
        # sockets that the parent still uses.
        self._states: dict[int, _ProcessState] = {}
        self._inherited_streams: list[object] = []
        self._url = url.rstrip("/").removesuffix("/v1")
        self._headers = {"Authorization": f"Bearer {token}"}
        self._is_node_recent = False
        self._trust: TrustRoot | None = None
        self._anchor_fetched_s = -math.inf
        if genesis is not None:
            self._genesis = read_text_file(genesis)
            self._trust = TrustRoot(self._genesis, voters)
            self._trusted = tuple(trusted)
            self._verified_grants: set[tuple[str, str, str | None]] = set()
            self._latest_prefixes: Prefixes | None = None
            if checkpoint_file is None and not isinstance(genesis, bytes):
                checkpoint_file = f"{genesis}.seen"
            path = None if checkpoint_file is None else Path(checkpoint_file)
            self._checkpoints = CheckpointStore(path, *self._trust.ledger_ids)
            self._is_node_verified = False  # whether a checkpoint from this node has been verified

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections that this process has opened."""
        if state := self._states.get(os.getpid()):
            state.http.close()

    def _process_state(self) -> _ProcessState:
        """Return the connection pool and lock of this process, creating them on first use."""
        pid = os.getpid()
        # setdefault is atomic. A lock here could be inherited in the locked state.
        return self._states.get(pid) or self._states.setdefault(
            pid, _ProcessState(self._http_factory())
        )

    # Exchanges.

    def exchange(
        self,
        dataset: str,
        *,
        case: str,
        purpose: str | None = None,
        description: str | None = None,
        row_filter_digest: str | None = None,
        query: Mapping[str, Any] | None = None,
        fields: list[str] | None = None,
        actor: str | None = None,
        timeout_ms: int | None = None,
    ) -> ExchangeResult:
        """Request data under a grant, and return all rows.

        With a genesis file, the rows and the receipt are verified before they are returned. Each
        call, and each retry, is a new exchange with its own receipt.

        Args:
            dataset: As "publisher/name", for the node to choose the grant. Or a grant's ID.
            purpose: Needed if the application has or had grants for several purposes.
            description: The grant's description, exactly. It tells apart grants for one purpose.
            row_filter_digest: Raise `RowFilterChanged` unless the grant's row filter has this
                digest, which results and grants state.
            case: The department's case number, by which the exchange can be looked up later.
            query: For example `{"where": {"id_number": "SYN-000100"}}`. See
                docs/reference/http-api.md. Values may also be a `date`, a `Decimal` or a `datetime`
                with a time zone, but not a float.
            fields: The fields to return. Defaults to all granted fields.
            actor: A pseudonym of the acting official. Only an `app` token may state one.
            timeout_ms: The deadline of each attempt, from 100 to 600,000. Defaults to the node's
                `http.wait_timeout_ms`, usually 10 seconds. The HTTP timeout is extended to match.

        Raises:
            ConcordatError: The exchange was denied or failed, or its receipt is invalid.
        """
        body = _select_grant(dataset, purpose, description, row_filter_digest)
        body |= {"case": case, "query": encode_query(query or {}), "fields": fields}
        body |= {} if actor is None else {"actor": actor}
        options = self._build_deadline_options(timeout_ms)
        tree_size = self._prepare_exchange()
        headers = {} if self._trust is None else {PROOF_HEADER: str(tree_size)}
        response = self._send("POST", "/v1/exchanges", headers, json=body, **options)
        first_page = parse_object(response)
        result = self._fetch_remaining_pages(first_page)
        if self._trust is None:
            return result
        receipt = self._verify_attached_proof(result, first_page.get("proof"), tree_size)
        verify_response_commitment(result, receipt)
        verify_request_commitment(result, body["query"], fields, receipt)
        self._check_receipt_matches(receipt, body, result.leaf_index, tree_size)
        grant_id, version = receipt["grant_id"], receipt["grant_version"]
        return replace(result, grant_id=grant_id, grant_version=version, receipt=receipt)

    def _build_deadline_options(self, timeout_ms: int | None) -> dict[str, Any]:
        if timeout_ms is None:
            return {}
        if type(timeout_ms) is not int:
            raise InvalidArgument("`timeout_ms` is not an int.", "Pass whole milliseconds.")
        timeouts = self._process_state().http.timeout.as_dict()
        if timeouts["read"] is not None:
            timeouts["read"] = max(timeouts["read"], timeout_ms / 1000 + DEADLINE_MARGIN_S)
        return {"params": {"timeout_ms": timeout_ms}, "timeout": httpx2.Timeout(**timeouts)}

    def look_up(
        self,
        dataset: str,
        numbers: Iterable[str],
        *,
        case: str,
        purpose: str | None = None,
        description: str | None = None,
        row_filter_digest: str | None = None,
        by: str | None = None,
        where: Mapping[str, Any] | None = None,
        fields: list[str] | None = None,
        actor: str | None = None,
        timeout_ms: int = 60_000,
        batch_size_max: int = WINDOW_SIZE,
        wait_s_max: float = 7_200,
        progress: Callable[[LookupProgress], object] = lambda _: None,
    ) -> Iterator[LookupResult]:
        """Look up any number of persons, and yield one result for each, in the order given.

        The numbers are sent in batches that the provider accepts, each with its own receipt. If the
        grant lacks the field that holds them, each needs its own request. Duplicates are looked up
        once. All results are under the same row filter.

        A number whose row cannot be read, or who has not consented, is `failed`, and the others are
        still answered. After an exception, the results so far remain valid: call again with the
        rest. Arguments that are not listed here are those of `exchange`.

        Args:
            numbers: Strings, of which a thousand are read at a time. Blanks around a number are
                ignored, and so is the letter case of a resident number.
            by: The subject field that holds the numbers. Defaults to the dataset's primary one.
            where: Conditions on other fields, as in a query.
            batch_size_max: The most numbers in one request. If you know what the provider accepts,
                this avoids the refusals by which the client finds out.
            wait_s_max: The longest that a batch waits under a rate limit or overload.
            progress: Called after each request. An exception ends the run.

        Raises:
            ConcordatError: The grant has ended or a quota is used up, the row filter has changed,
                the provider is unavailable, or more than 20 numbers in a row have failed.
        """
        run = LookupRun(numbers, batch_size_max=batch_size_max, wait_s_max=wait_s_max)
        conditions = encode_query(where or {}, "where")
        while window := run.read_window():
            body = _select_grant(dataset, purpose, description, row_filter_digest)
            body |= {"by": by, "where": conditions, "fields": fields, "numbers": window}
            plan = run.start_window(parse_object(self._send("POST", PLAN_PATH, json=body)))
            adds_number = plan.is_number_granted and plan.by not in plan.fields
            wait_s = 0.0
            while True:
                for result in run.take_results():
                    yield result
                progress(run.get_progress(wait_s))
                if not (batch := run.next_batch()):
                    break
                sleep(wait_s)
                try:
                    exchange = self.exchange(
                        dataset,
                        case=case,
                        purpose=purpose,
                        description=description,
                        row_filter_digest=row_filter_digest,
                        query={"where": conditions | {plan.by: {"in": batch}}},
                        fields=[plan.by, *plan.fields] if adds_number else plan.fields,
                        actor=actor,
                        timeout_ms=timeout_ms,
                    )
                except Problem as error:
                    wait_s = run.record_error(error)
                else:
                    run.record_success(exchange)
                    wait_s, row_filter_digest = 0, exchange.row_filter_digest or row_filter_digest

    def _check_node_is_recent(self) -> None:
        """Raise unless the node has a route that release 0.6 has added. Remembers a success."""
        if self._is_node_recent:
            return
        try:
            self._send("POST", PLAN_PATH, json={})
        except Problem as error:
            if error.code == "not-found":
                message = "The node would ignore `description`."
                too_old = ConcordatError(message, code="node-too-old")
                too_old.may_have_run = False
                raise too_old from None
            if error.code != "invalid-request":
                raise
        self._is_node_recent = True

    def call(
        self,
        service: str,
        path: str = "",
        *,
        method: str = "GET",
        case: str = "",
        actor: str = "",
        purpose: str = "",
        description: str | None = None,
        grant_id: str = "",
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
        **options: Any,
    ) -> httpx2.Response:
        """Call an operation of a service, and return its response, even if that is an error.

        The headers `Concordat-Exchange` and `Concordat-Receipt` have the IDs of the exchange and of
        the receipt's record, and `Concordat-Grant-Version` has the grant's version. The node has
        verified the receipt; the client does not check it again.

        A read whose method is not GET or HEAD is not repeated once it may have reached the service.

        Args:
            service: As "publisher/name".
            path: Percent-encoded and relative to the service's base URL, such as `/persons/7`.
            case: The department's case number.
            actor: A pseudonym of the acting official. Only an `app` token may state one.
            purpose: Needed if the application has or had grants for several purposes.
            description: The grant's description, exactly. It tells apart grants for one purpose.
            grant_id: Needed if neither purpose nor description tells its grants apart.
            idempotency_key: Identifies a write, so that the service executes it at most once. By
                default, each call other than GET or HEAD has a new key, which its retries share.
                A write without a key is not repeated once it may have reached the service.
            options: `params`, `json`, `content`, `data`, `files` or `timeout`, as for httpx. Give
                a body as bytes, not as a stream, because a retry sends it again.

        Raises:
            ConcordatError: The nodes refused the call, or it failed.
        """
        if not idempotency_key and method.upper() not in ("GET", "HEAD"):
            idempotency_key = secrets.token_hex(16)
        own = {
            "Concordat-Case": case,
            "Concordat-Official": actor,
            "Concordat-Purpose": purpose,
            "Concordat-Grant": grant_id,
            "Idempotency-Key": idempotency_key,
        }
        sent = {name: value for name, value in own.items() if value} | dict(headers or {})
        url = f"/v1/services/{service}/{path.removeprefix('/')}"
        if description is not None:
            self._check_node_is_recent()  # an older one would ignore the header
            sent["Concordat-Description"] = quote(description, safe="")
        response = self._send(method, url, sent, **self._call_options | options)
        if description is not None and "Concordat-Grant-Version" not in response.headers:
            self._is_node_recent = False  # a load balancer has nodes of two releases
            raise ConcordatError(
                "An older node has executed the call, but ignored `description`. The exchange is "
                f"{response.headers.get('Concordat-Exchange')}.",
                code="node-too-old",
            )
        return response

    def _prepare_exchange(self, idempotency_key: str | None = None) -> int:
        """Return the lowest leaf index that the receipt of the next request may have."""
        if self._trust is None:
            return 0
        if not self._is_node_verified:
            # Fail early, so that no exchange is spent on a result that cannot be verified.
            self.get_checkpoint()
            self._is_node_verified = True
        return self._read_tree_size() if idempotency_key is None else 0

    def _read_tree_size(self) -> int:
        stored = self._checkpoints.read()
        return 0 if stored is None else stored.tree_size

    def _check_receipt_matches(
        self, receipt: dict[str, Any], request: dict[str, Any], leaf_index: int, leaf_index_min: int
    ) -> None:
        grant_id = receipt["grant_id"]
        if not grant_id.startswith(request.get("grant_id", "")):
            raise InvalidProof("the receipt belongs to another grant")
        if leaf_index < leaf_index_min:
            raise InvalidProof("the receipt predates the request")
        dataset, purpose = request.get("dataset"), request["purpose"]
        # A grant's dataset and purpose never change, so one check serves all later requests.
        if dataset is None or (grant_id, dataset, purpose) in self._verified_grants:
            return
        record = self._retry_on_lag(partial(self._get_json, f"/v1/records/{grant_id}"))
        terms = verify_grant_request(from_base64(record.get("raw")), grant_id)
        if dataset != f"{terms['provider']}/{terms['dataset']}":
            raise InvalidProof("the receipt is for another dataset")
        if purpose not in (None, terms["purpose"]):
            raise InvalidProof("the receipt is for another purpose")
        self._verified_grants.add((grant_id, dataset, purpose))

    def _fetch_remaining_pages(self, page: dict[str, Any]) -> ExchangeResult:
        """Collect all rows, because a receipt commits to the whole result, not to single pages."""
        result = parse_exchange_result(page)
        rows, start = list(result.rows), 0
        while page.get("next") is not None:
            if not isinstance(page["next"], int) or page["next"] <= start:
                raise ResponseMismatch("the pages of the result do not advance")
            start = page["next"]
            path = f"/v1/exchanges/{result.exchange_id}/rows"
            page = self._retry_on_lag(partial(self._get_json, path, start=start))
            if page.get("exchange_id") != result.exchange_id:
                raise ResponseMismatch("the page belongs to another exchange")
            rows += page["rows"]
        return replace(result, rows=rows)

    def list_exchanges(self, case: str, *, reason: str = "") -> Iterator[dict[str, Any]]:
        """List the department's exchanges for a case number, with their actors.

        Requires a steward's or an auditor's token. Issues a `RuntimeWarning` if the list may be
        incomplete, because the node was restored from a backup.

        Args:
            reason: The justification for this access. It is first logged on the ledger, where all
                members can read it.
        """
        for item in self._paginate("/v1/exchanges", case=case, reason=reason):
            yield item

    def verify_receipt(self, result: ExchangeResult) -> dict[str, Any]:
        """Verify that an exchange's rows match a receipt on the certified ledger, and return it.

        Raises:
            InvalidProof: The receipt or the rows fail verification.
            LedgerForked: The node's ledger conflicts with the stored checkpoint.
            NodeBehind: The node has not certified the receipt or the stored checkpoint yet.
        """
        receipt = self._retry_on_lag(partial(self._fetch_receipt, result))
        verify_response_commitment(result, receipt)
        return receipt

    def _verify_attached_proof(
        self, result: ExchangeResult, proof: Any, tree_size_min: int
    ) -> dict[str, Any]:
        """Return a result's receipt. Without a proof from an up-to-date node, fetch one."""
        if proof is not None:
            note, prefixes = parse_attached_proof(proof)
            try:
                latest = self._accept_checkpoint(note, tree_size_min, prefixes)
                return self._verify_inclusion(
                    result, proof.get("raw"), proof["inclusion"], latest
                )
            except ConcordatError as error:
                if not _is_lag(error):
                    raise
        return self._retry_on_lag(partial(self._fetch_receipt, result))

    def _fetch_receipt(self, result: ExchangeResult | ExportResult) -> dict[str, Any]:
        """Return a result's receipt, after verifying that it is on the certified ledger."""
        self._require_trust()
        path = f"/v1/records/{result.receipt_record}"
        record = self._get_json(path)
        proof = self._get_json(f"{path}/inclusion")
        latest = self._fetch_checkpoint()
        return self._verify_inclusion(result, record.get("raw"), proof, latest)

    def _verify_inclusion(
        self,
        result: ExchangeResult | ExportResult,
        raw: Any,
        proof: Mapping[str, Any],
        latest: Checkpoint,
    ) -> dict[str, Any]:
        """Return a result's receipt from a record, after verifying that `latest` covers it."""
        inclusion, exchange_id = parse_inclusion_proof(proof), bytes.fromhex(result.exchange_id)
        if inclusion[1] != result.leaf_index:
            raise InvalidProof("the receipt has a different leaf index on the ledger")
        ledger_ids = self._require_trust().ledger_ids
        tree, receipt = find_receipt(from_base64(raw), exchange_id, inclusion, ledger_ids)
        if latest.tree_size < tree[0]:
            raise NodeBehind(latest.tree_size, tree[0])
        if not self._is_consistent(tree, (latest.tree_size, latest.root)):
            raise InvalidProof("the receipt is not on the certified ledger")
        if (receipt["record_id"], receipt["exchange_id"]) != (
            result.receipt_record,
            result.exchange_id,
        ):
            raise InvalidProof("the receipt has different IDs on the ledger")
        return receipt

    def get_checkpoint(self) -> Checkpoint:
        """Fetch the node's latest checkpoint, verify its signatures, and store it.

        Raises:
            InvalidProof: The checkpoint is not signed by a quorum of voters.
            UnconfirmedProof: Former voters signed it.
            LedgerForked: It conflicts with the stored checkpoint.
            NodeBehind: It is older than the stored checkpoint.
        """
        return self._retry_on_lag(self._fetch_checkpoint)

    def _fetch_checkpoint(self) -> Checkpoint:
        self._require_trust()
        tree_size_min = self._read_tree_size()
        return self._accept_checkpoint(
            (self._get("/v1/checkpoint")).content, tree_size_min
        )

    def _accept_checkpoint(
        self, note: bytes, tree_size_min: int, prefixes: Prefixes | None = None
    ) -> Checkpoint:
        """Verify a signed checkpoint against the stored one, and store it if it is newer.

        Responses arrive in any order. So a node is behind only if its checkpoint is older than the
        one that was stored before the request. If another caller has stored a newer one since,
        that must extend this one.

        Args:
            tree_size_min: That of the stored checkpoint before the request.
            prefixes: Those of the checkpoint's tree, if they came with it.
        """
        while True:
            new, anchor = self._verify(partial(confirm_checkpoint, note, tree_size_min))
            if prefixes is not None:
                if prefixes.tree != (new.tree_size, new.root):
                    raise InvalidProof("the subtrees do not lead to the certified root")
                if self._latest_prefixes is None or self._latest_prefixes.tree < prefixes.tree:
                    self._latest_prefixes = prefixes
            stored = self._checkpoints.read()
            earlier, later = sorted((stored or new, new), key=lambda each: each.tree_size)
            before, after = (earlier.tree_size, earlier.root), (later.tree_size, later.root)
            if needs_consistency_proof(earlier, later) and not self._is_consistent(
                before, after, prefixes
            ):
                raise LedgerForked(
                    f"the tree of {after[0]} leaves does not extend the one of {before[0]}"
                )
            store = partial(self._checkpoints.compare_and_swap, new, expected=stored, anchor=anchor)
            if later != new or store():
                return new

    def _require_trust(self) -> TrustRoot:
        if self._trust is None:
            raise ConcordatError(
                "Verification requires a genesis file.",
                code="no-genesis",
            )
        return self._trust

    def _verify[Result](
        self,
        check: Callable[[TrustRoot, list[Anchor]], Result],
        anchor_age_s_max: float = ANCHOR_AGE_MAX_S,
    ) -> Result:
        """Run a verification against the node's voter chain and the anchors known before it.

        The chain is fetched again if it is old, lacks a voter change or lacks a consistency proof.
        """
        fetched_s_min = monotonic() - anchor_age_s_max
        if self._anchor_fetched_s > fetched_s_min:
            with suppress(VoterMismatch, UnconfirmedProof):
                return check(self._require_trust(), self._list_anchors())
        # All callers find the chain outdated at the same time, and one of them fetches it.
        with self._process_state().voter_chain_lock:
            known, trusted = self._require_trust(), self._list_anchors()
            with suppress(VoterMismatch, UnconfirmedProof):
                result = check(known, trusted)
                if self._anchor_fetched_s > fetched_s_min:
                    return result
            fetched_s = monotonic()
            trust = TrustRoot(self._genesis, self.get_voter_chain())
            try:
                result = check(trust, trusted)
            except UnconfirmedProof as error:
                trust = TrustRoot(self._genesis, self.get_voter_chain(error.tree_size))
                result = check(trust, trusted)
            if trust.anchor.height >= known.anchor.height:
                self._trust, self._anchor_fetched_s = trust, fetched_s
            return result

    def _list_anchors(self) -> list[Anchor]:
        stored = self._checkpoints.read_anchor()
        return [self._require_trust().anchor, *self._trusted, *([stored] if stored else [])]

    def _retry_on_lag[Result](self, request: Callable[[], Result]) -> Result:
        """Run a request, and retry while it fails with an error that replication lag can cause."""
        for _ in range(LAG_RETRIES_MAX):
            try:
                return request()
            except ConcordatError as error:
                if not _is_lag(error):
                    raise
            sleep(LAG_DELAY_S)
        return request()

    # Exports.

    def export(
        self,
        dataset: str,
        path: str | Path,
        *,
        case: str,
        purpose: str | None = None,
        description: str | None = None,
        row_filter_digest: str | None = None,
        fields: list[str] | None = None,
        format: Literal["parquet", "csv"] | None = None,  # noqa: A002 - as in the HTTP API
        since: str | int | date | None = None,
        actor: str | None = None,
        progress: Callable[[ExportProgress], object] = lambda _: None,
        idempotency_key: str | None = None,
    ) -> ExportResult:
        """Copy all rows that a grant covers into a file, from one snapshot and under one receipt.

        A broken download is resumed. The file is renamed to `path` only once it is complete and,
        with a genesis file, verified against its certified receipt. After an error, `path` is
        unchanged and no temporary file remains.

        Args:
            dataset: As "publisher/name", for the node to choose the grant. Or a grant's ID.
            path: The file to create or replace.
            purpose: Needed if the application has or had grants for several purposes.
            description: The grant's description, exactly. It tells apart grants for one purpose.
            row_filter_digest: Raise `RowFilterChanged` unless the grant's row filter has this
                digest, which results and grants state.
            case: The department's case number, by which the exchange can be looked up later.
            fields: The fields to export. Defaults to all granted fields.
            format: Defaults to the extension of `path`.
            since: Export only rows whose change column is at least this value. The result has
                `warnings` if that column has nulls.
            actor: A pseudonym of the acting official. Only an `app` token may state one.
            progress: Called repeatedly while the export runs. An exception cancels the export.
            idempotency_key: 1 to 64 printable characters. The job is then left on the node, for up
                to an hour after it has ended, and a call with the same key downloads the same file.

        Raises:
            ConcordatError: The export was denied or failed, the file cannot be written, or it does
                not match its receipt.
        """
        path = Path(path)
        query = _build_export_query(path, format, since)
        body = _select_grant(dataset, purpose, description, row_filter_digest)
        body |= {"case": case, "fields": fields}
        request = body | {"actor": actor, "format": query["format"], "since": query.get("since")}
        with Download(path) as download:
            tree_size = self._prepare_exchange(idempotency_key)
            job = self._post("/v1/exports", request, idempotency_key)
            if not ID_PATTERN.fullmatch(str(job.get("export_id"))):
                raise ResponseMismatch("it is not an export job")
            job_path = f"/v1/exports/{job['export_id']}"
            try:
                result = parse_export_result(path, self._await_job(job_path, progress))
                if self._trust is not None:
                    receipt = self._retry_on_lag(partial(self._fetch_receipt, result))
                    verify_request_commitment(result, query, fields, receipt)
                    self._check_receipt_matches(receipt, body, result.leaf_index, tree_size)
                    verify_file_commitment(result, receipt)
                    result = replace(
                        result, grant_version=receipt["grant_version"], receipt=receipt
                    )
                self._download(f"{job_path}/content", download, result.size_bytes, progress)
                if download.content_root().hex() != result.content_root:
                    raise InvalidProof("the file does not match the receipt's commitment")
                download.commit()
                return result
            finally:
                if idempotency_key is None:
                    self._delete_job(job_path)

    def _await_job(self, job_path: str, progress: Callable[[ExportProgress], object]) -> Any:
        """Poll a job until it is ready, and return it. Raises `Problem` if it fails."""
        delay_s = 0.01
        while True:
            match self._get_json(job_path):
                case {"state": "ready"} as job:
                    return job
                case {"error": {"code": str(code), "detail": str(detail), "remedy": str(remedy)}}:
                    raise Problem(200, "export-failed", detail, code=code, remedy=remedy)
                case {"state": "preparing"}:
                    progress(ExportProgress("preparing", 0, None))
                case {"received_bytes": int(received), "total_bytes": int(total)}:
                    progress(ExportProgress("transferring", received, total))
                case _:
                    raise ResponseMismatch("it is not an export job")
            sleep(delay_s)
            delay_s = min(POLL_INTERVAL_S_MAX, 1.5 * delay_s)

    def _download(
        self,
        path: str,
        download: Download,
        size_bytes: int,
        progress: Callable[[ExportProgress], object],
    ) -> None:
        """Download a file, resuming until a whole retry period brings no byte."""
        backoff = Backoff(self._retry_period_s)
        while download.size_bytes < size_bytes:
            start = download.size_bytes
            headers = {"Accept-Encoding": "identity", "Range": f"bytes={start}-"}
            error: ConcordatError = NodeUnreachable("the download ended early")
            try:
                with self._open("GET", path, headers) as response:
                    if response.is_error:
                        response.read()
                        error = parse_problem(response)
                    else:
                        # A proxy that drops the Range header makes the node start from byte 0.
                        offset = start if response.status_code == 206 else 0
                        for data in response.iter_bytes():
                            if offset + len(data) > size_bytes:
                                raise InvalidProof("the file is longer than the node announced")
                            download.write(data[download.size_bytes - offset :])
                            offset += len(data)
                            progress(ExportProgress("downloading", download.size_bytes, size_bytes))
            except ResponseMismatch as mismatch:
                error = mismatch
            except httpx2.TransportError as cause:
                error = NodeUnreachable(str(cause) or type(cause).__name__)
            if download.size_bytes > start:
                backoff.reset()
            else:
                sleep(backoff.next_delay_s(error))

    def _delete_job(self, job_path: str) -> None:
        """Try once to free the node's spool. If that fails, the job expires by itself."""
        with suppress(ConcordatError, httpx2.TransportError):
            with self._open("DELETE", job_path, {}, timeout=5) as response:
                response.read()

    # Proof files.

    def prove_receipt(self, receipt_record: str, exchange_id: str) -> bytes:
        """Fetch the proof file of a receipt. Both IDs are in the `ExchangeResult`."""
        path = f"/v1/records/{receipt_record}/proof"
        return self._fetch_proof(path, "receipt", exchange_id, exchange_id=exchange_id)

    def prove_record(self, record_id: str) -> bytes:
        """Fetch the proof file of a record."""
        self._get_json(f"/v1/records/{record_id}", consistent="true")  # fail fast if unknown
        return self._fetch_proof(f"/v1/records/{record_id}/proof", "record", record_id)

    def prove_grant(self, grant_id: str) -> bytes:
        """Fetch the proof file of a grant's terms and status."""
        self.get_grant(grant_id)  # fail fast if unknown
        return self._fetch_proof(f"/v1/grants/{grant_id}/proof", "grant", grant_id)

    def get_write(self, idempotency_key: str) -> dict[str, Any]:
        """Return the state of this application's write to a service, from `GET /v1/writes`."""
        return self._get_json(f"/v1/writes/{quote(idempotency_key, safe='')}")

    def prove_filing(self, idempotency_key: str) -> bytes:
        """Fetch the proof of filing of a completed write: a bundle that opens only its call."""
        path = f"/v1/filings/{quote(idempotency_key, safe='')}"
        return encode_document(self._fetch_bundle(path))

    def save_bundle(
        self,
        result: ExchangeResult | ExportResult | httpx2.Response,
        path: str | Path,
        *,
        content: bool = True,
    ) -> Path | None:
        """Save the evidence bundle of an exchange, for `concordat audit check` or `/verify`.

        No node keeps the content, so call this while you have it. The file contains personal data.
        With a genesis file, the bundle is verified before the content is added. If only a newer
        client can verify it, it is saved with a warning.

        Args:
            result: What `exchange`, `export` or `call` returned. A result of `look_up` is refused,
                because the evidence of its batch names the other persons.
            path: The file to create or replace.
            content: Whether to include the rows, the exported file or the response body.

        Returns:
            None, or the separate file that has the content if that exceeds 16 MiB: the export
            itself, or `path` plus `.content`. Pass it to `concordat audit check --content`.

        Raises:
            ConcordatError: This node did not make the exchange, or a file cannot be written.
        """
        if isinstance(result, httpx2.Response):
            exchange_id = result.headers["Concordat-Exchange"]
        elif isinstance(result, ExchangeResult | ExportResult):
            exchange_id = result.exchange_id
        else:
            raise InvalidArgument(
                "Only a result of `exchange`, `export` or `call` has a bundle of its own.",
                "The evidence of `look_up` covers a whole batch. For one person's, call `exchange` "
                "for that person and save its result.",
            )
        bundle = self._fetch_bundle(f"/v1/exchanges/{exchange_id}/bundle", exchange_id)
        write = partial(write_bundle, Path(path), bundle, result if content else None)
        return write()

    def _fetch_bundle(self, path: str, exchange_id: str | None = None) -> dict[str, Any]:
        """Fetch an evidence bundle. With a genesis file, verify it."""
        bundle = self._get_json(path)
        match bundle:
            case {"statement": {"kind": "bundle"}}:
                proof = encode_document(bundle)
            case _:
                raise ResponseMismatch("it is not an evidence bundle")
        if self._trust is not None:
            newer = self._verify(partial(check_bundle, proof, exchange_id))
            if newer is not None:  # an error would lose content that no node keeps
                warnings.warn(str(newer), RuntimeWarning, stacklevel=3)
        return bundle

    def get_voter_chain(self, tree_size: int = 0) -> bytes:
        """Fetch the voter chain, which ends at the node's latest certified block, its trust anchor.

        Args:
            tree_size: That of an `UnconfirmedProof`. The chain then confirms it, if it is genuine.
        """
        return (self._get("/v1/ledger/voters", tree_size=tree_size)).content

    def check_proof(self, proof: File) -> VerifiedProof:
        """Verify a proof file from anywhere against the node's current trust anchor.

        Raises:
            InvalidProof: The proof fails verification.
            UnconfirmedProof: Former voters signed it, and the node cannot prove it genuine.
            NewerVersion: Only a later version of this package can tell.
        """
        return self._verify(partial(check_proof, read_text_file(proof)), anchor_age_s_max=0)

    def _fetch_proof(self, path: str, kind: str, id_prefix: str, **parameters: str) -> bytes:
        """Fetch a proof file. With a genesis file, verify that it proves the requested ID."""
        data = (self._retry_on_lag(partial(self._get, path, **parameters))).content
        if self._trust is not None:
            verified = self._verify(partial(check_proof, data))
            id_field = "exchange_id" if kind == "receipt" else f"{kind}_id"
            if verified.kind != kind or not verified.facts[id_field].startswith(id_prefix.lower()):
                raise InvalidProof(f"it is not about the requested {kind}")
        return data

    def _is_consistent(self, old: Tree, new: Tree, prefixes: Prefixes | None = None) -> bool:
        """Return whether tree `new` extends `old`. Without a proof at hand, ask the node."""
        if old[0] >= new[0]:
            return old == new
        for each in (prefixes, self._latest_prefixes):
            if each and each.find_root(new[0]) == new[1] and (root := each.find_root(old[0])):
                return root == old[1]
        proof = self._get_json("/v1/ledger/consistency", old=old[0], new=new[0])
        return is_consistent(old, new, array(from_base64, maximum=126)(proof.get("hashes")))

    # Catalogue and grants. Reads are linearizable: they reflect everything committed earlier,
    # through any node. Without a leader, they fall back to the node's local state.

    def list_datasets(
        self, publisher: str | None = None, *, search: str | None = None
    ) -> Iterator[Dataset]:
        """List the datasets in the catalogue, optionally only those of one publisher.

        Args:
            search: Words that must all occur in a name, title or description of the dataset, its
                fields or its publisher, in any language.
        """
        filters = {"publisher": publisher, "search": search, "consistent": "true"}
        for item in self._paginate("/v1/datasets", **filters):
            yield cast("Dataset", item)

    def describe_dataset(self, publisher: str, name: str) -> dict[str, Any]:
        """Return a dataset's description, including the meaning of each field."""
        path = f"/v1/datasets/{publisher}/{name}/description"
        return self._get_json(path, consistent="true")

    def download_service_description(self, publisher: str, name: str) -> bytes:
        """Return a service's OpenAPI or WSDL file, which the node verifies against the ledger."""
        path = f"/v1/datasets/{publisher}/{name}/description/file"
        return (self._get(path, consistent="true")).content

    def publish_dataset(
        self,
        offer: Mapping[str, Any],
        *,
        skip_source_check: bool = False,
        idempotency_key: str | None = None,
    ) -> WriteResult:
        """Publish a dataset in the catalogue. Requires a steward's token.

        Args:
            offer: The body of `POST /v1/datasets`. See docs/reference/http-api.md.
            skip_source_check: Publish even if the source is down or does not match. If a field only
                looks like the resident number, list it in the offer's `not_resident_numbers`.
        """
        path = "/v1/datasets?skip_source_check=true" if skip_source_check else "/v1/datasets"
        return parse_write_result(self._post(path, dict(offer), idempotency_key))

    def list_grants(self, **filters: str) -> Iterator[Grant]:
        """List grants, filtered by `consumer`, `provider`, `status` or others in http-api.md."""
        for item in self._paginate("/v1/grants", **{"consistent": "true"} | filters):
            yield cast("Grant", item)

    def get_grant(self, grant_id: str) -> Grant:
        """Return a grant. Its `allows_exchange` field shows whether it can be used now."""
        return cast("Grant", self._get_json(f"/v1/grants/{grant_id}", consistent="true"))

    def request_grant(
        self, request: GrantRequest, *, idempotency_key: str | None = None
    ) -> WriteResult:
        """Request a grant from a provider. The result's `record_id` is the grant's ID.

        By default, the grant is valid for 365 days from now.
        """
        return parse_write_result(self._post("/v1/grants", dict(request), idempotency_key))

    def decide(
        self,
        grant_id: str,
        decision: Decision,
        reason: str | None = None,
        *,
        version: int | None = None,
        part: PartialApproval | None = None,
        idempotency_key: str | None = None,
    ) -> WriteResult:
        """Apply a decision to a grant, or comment on it.

        Args:
            reason: Required for some decisions. See docs/reference/http-api.md.
            version: The `pending["version"]` of the grant as you have read it. Required for
                "accept", "ask", "answer", "approve", "refuse" and "retract".
            part: With "approve", approves only part of the request.
        """
        body = dict(part) if part else None if reason is None else {"reason": reason}
        query = "" if version is None else f"?version={version}"
        return parse_write_result(
            self._post(f"/v1/grants/{grant_id}/{decision}{query}", body, idempotency_key)
        )

    # Emergencies. These methods require a steward's token.

    def declare_emergency(
        self, request: GrantRequest, situation: str, *, idempotency_key: str | None = None
    ) -> WriteResult:
        """Request an emergency grant, which lasts a few days at most.

        The result's `record_id` is the grant's ID. The grant allows exchanges once the provider has
        confirmed it.
        """
        body = {**request, "situation": situation}
        return parse_write_result(self._post("/v1/emergencies", body, idempotency_key))

    def confirm_emergency(
        self, grant_id: str, *, idempotency_key: str | None = None
    ) -> WriteResult:
        """Confirm an emergency as the provider, which activates its grant."""
        return parse_write_result(
            self._post(f"/v1/emergencies/{grant_id}/confirm", None, idempotency_key)
        )

    def review_emergency(
        self, grant_id: str, verdict: str, findings: str, *, idempotency_key: str | None = None
    ) -> WriteResult:
        """Review an emergency as a co-approver, or as the provider if there is none.

        `verdict` is "unjustified" or, once the grant has ended, "justified".
        """
        body = {"verdict": verdict, "findings": findings}
        return parse_write_result(
            self._post(f"/v1/emergencies/{grant_id}/review", body, idempotency_key)
        )

    # Events.

    def stream_events(
        self, after: str | int = 0, kind: str | None = None
    ) -> Iterator[Event]:
        """Yield certified records indefinitely, reconnecting without gaps or duplicates.

        Args:
            after: An event ID or a block height to resume after.
            kind: Only yield records of this kind, such as `grant.revoke`.
        """
        while True:
            pid, stream = os.getpid(), self._stream_events(after, kind)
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

    def _stream_events(self, after: str | int, kind: str | None) -> Generator[Event]:
        parameters = {} if kind is None else {"kind": kind}
        headers: dict[str, str] = {}
        if isinstance(after, int):
            parameters["after_height"] = str(after)
        else:
            headers["Last-Event-ID"] = after
        backoff = Backoff(STREAM_RETRY_PERIOD_S)
        while True:
            error: ConcordatError = NodeUnreachable("the stream ended")
            try:
                with self._open(
                    "GET", "/v1/events", headers, params=parameters, timeout=30
                ) as response:
                    if response.is_error:
                        response.read()
                        error = parse_problem(response)
                    else:
                        start_s = monotonic()
                        try:
                            for event in httpx2.EventSource(response):
                                headers["Last-Event-ID"] = event.id
                                backoff.reset()
                                yield Event(event.id, cast("dict[str, Any]", event.json()))
                        finally:
                            duration_s = monotonic() - start_s
                            if response.num_bytes_downloaded and duration_s >= STREAM_HEALTHY_S:
                                backoff.reset()
            except httpx2.TransportError as cause:
                error = NodeUnreachable(str(cause) or type(cause).__name__)
            except ResponseMismatch as mismatch:
                error = mismatch
            sleep(backoff.next_delay_s(error))

    # HTTP transport.

    def _paginate(self, path: str, **filters: str | None) -> Iterator[dict[str, Any]]:
        cursor: str | None = None
        while True:
            page = self._get_json(path, cursor=cursor, **filters)
            if cursor is None and page.get("gaps"):
                message = f"the list is incomplete: a restore has lost the times {page['gaps']}"
                warnings.warn(message, RuntimeWarning, stacklevel=3)
            if cursor is None and page.get("other_nodes"):
                message = f"the list covers one node; also ask the nodes {page['other_nodes']}"
                warnings.warn(message, RuntimeWarning, stacklevel=3)
            for item in page.get("items", ()):
                yield item
            cursor = page.get("next")
            if cursor is None:
                return

    def _get_json(self, path: str, **parameters: str | int | None) -> dict[str, Any]:
        return parse_object(self._get(path, **parameters))

    def _get(self, path: str, **parameters: str | int | None) -> httpx2.Response:
        params = {name: value for name, value in parameters.items() if value is not None}
        return self._send("GET", path, allow_stale=True, params=params)

    def _post(self, path: str, body: Any, idempotency_key: str | None) -> dict[str, Any]:
        """Send a POST request. All attempts share one idempotency key."""
        if idempotency_key is not None and not (
            idempotency_key.isascii() and idempotency_key.isprintable()
        ):
            raise InvalidArgument(
                "The idempotency key must consist of printable ASCII characters.",
                "Correct the key.",
            )
        headers = {"Idempotency-Key": idempotency_key or secrets.token_hex(16)}
        return parse_object(self._send("POST", path, json=body, headers=headers))

    def _send(
        self,
        method: str,
        path: str,
        headers: Mapping[str, str] | None = None,
        *,
        allow_stale: bool = False,
        **options: Any,
    ) -> httpx2.Response:
        """Send a request, and retry it by the rules in `retries`."""
        backoff = Backoff(self._retry_period_s)
        uncertain: ConcordatError | None = None  # the error of an attempt that may have run
        while True:
            error: ConcordatError
            may_have_run = True
            try:
                with self._open(method, path, headers or {}, **options) as response:
                    response.read()
            except ResponseMismatch as mismatch:
                error = mismatch
            except httpx2.TransportError as cause:
                error = NodeUnreachable(str(cause) or type(cause).__name__)
                may_have_run = not isinstance(cause, _UNSENT_ERRORS)
            else:
                if not response.is_error or is_from_service(response):
                    return response
                error = parse_problem(response)
                if error.kind == "call-not-repeated":
                    raise uncertain or error
                may_have_run = error.may_have_run
            try:
                delay_s = backoff.next_delay_s(error)
            except ConcordatError:
                if uncertain and not may_have_run and path.startswith("/v1/services/"):
                    raise uncertain from error  # `error` would claim that nothing was executed
                raise
            falls_back = allow_stale and backoff.failures >= CONSISTENT_READ_ATTEMPTS_MAX
            if falls_back and error.code == "no-leader":
                options["params"].pop("consistent", None)
            if may_have_run:
                uncertain = error
                headers = {**(headers or {}), RETRY_HEADER: "true"}
            sleep(delay_s)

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
        headers = {**self._headers, **headers, REQUEST_ID_HEADER: request_id}
        headers = httpx2.Headers(headers, encoding="utf-8")  # A case number may be in any script.
        http, url = self._process_state().http, f"{self._url}{path}"
        with (
            _fail_on_certificate_error(),
            http.stream(method, url, headers=headers, **options) as response,
        ):
            echoed = response.headers.get(REQUEST_ID_HEADER)
            if echoed not in (None, request_id):
                raise ResponseMismatch("it carries the ID of another request")
            if echoed is None and not response.is_error:  # a proxy's own errors have no ID
                detail = f"the response has no {REQUEST_ID_HEADER} header, so it is not from a node"
                remedy = f"Check the URL, and that proxies pass {REQUEST_ID_HEADER} on unchanged."
                raise Problem(
                    response.status_code, "no-node", detail, code="no-node", remedy=remedy
                )
            yield response


def _create_http_client(url: str) -> httpx2.Client:
    """Create the default HTTP client, which honours SSL_CERT_FILE but no proxy variables."""
    verify: ssl.SSLContext | bool = True
    ca_path = os.environ.get("SSL_CERT_FILE")
    if ca_path and url.lower().startswith("https:"):
        try:
            verify = _load_authorities(ca_path)
        except OSError as error:
            raise ConcordatError(
                f"No CA certificate can be loaded from {ca_path}: {error}.",
                code="unreachable",
                remedy=_CA_REMEDY,
            ) from None
    return httpx2.Client(timeout=TIMEOUT, trust_env=False, verify=verify)


def _load_authorities(path: str) -> ssl.SSLContext:
    try:
        return ssl.create_default_context(cafile=path)
    except ssl.SSLError:  # OpenSSL cannot read UTF-16
        certificates = read_text_file(path).decode("ascii", "ignore")
        if not certificates:  # empty `cadata` would select the system's authorities
            raise
        return ssl.create_default_context(cadata=certificates)


@contextmanager
def _fail_on_certificate_error() -> Iterator[None]:
    """Convert a failed TLS certificate verification to an error that is not retried."""
    try:
        yield
    except httpx2.ConnectError as error:
        cause: BaseException | None = error
        while cause is not None and not isinstance(cause, ssl.SSLCertVerificationError):
            cause = cause.__cause__ or cause.__context__
        if cause is None:
            raise
        raise ConcordatError(
            f"The node's TLS certificate was rejected: {cause.verify_message.rstrip('.')}.",
            code="unreachable",
            remedy=_CERTIFICATE_REMEDIES.get(cause.verify_code, _CA_REMEDY),
        ) from error


def _build_export_query(
    path: Path, file_format: str | None, since: str | int | date | None
) -> dict[str, Any]:
    """Return the query to which an export's receipt commits."""
    file_format = file_format or path.suffix.lower().removeprefix(".")
    if file_format not in ("parquet", "csv"):
        raise InvalidArgument(
            f"An export cannot have the format {file_format!r}.",
            'Use a path that ends in .parquet or .csv, or pass format="parquet" or "csv".',
        )
    query: dict[str, Any] = {"all": True, "format": file_format}
    if since is not None:
        query["since"] = since.isoformat() if isinstance(since, date) else since
    return query


def _select_grant(
    dataset: str, purpose: str | None, description: str | None, row_filter_digest: str | None
) -> dict[str, Any]:
    is_id = re.fullmatch("[0-9a-fA-F]+", dataset) is not None
    # A node of 0.5.0 refuses these members, even if they are null.
    newer = {"description": description, "row_filter_digest": row_filter_digest}
    used = {name: value for name, value in newer.items() if value is not None}
    return {"grant_id" if is_id else "dataset": dataset, "purpose": purpose, **used}


def _is_lag(error: ConcordatError) -> bool:
    # `_send` has already used up the retries of a retryable error.
    return error.code in LAG_CODES and not is_retryable(error)
