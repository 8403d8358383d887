"""The client's exceptions. Each has an error code and a remedy."""

import time
from urllib.parse import urlencode

CODES = {
    "invalid-proof": (
        "A proof, receipt or checkpoint failed verification.",
        "Do not rely on it. Request another proof, preferably from another department's node.",
    ),
    "unconfirmed-proof": (
        "Former voters signed a proof or checkpoint. Their discarded keys could have forged it.",
        "Do not rely on it yet. `Client.check_proof` confirms a genuine proof with a node's help.",
    ),
    "newer-version": (
        "A proof or genesis file has something that only a later version can verify. It may be "
        "valid or forged.",
        "Do not rely on it yet. Verify it with the client from a newer release of Concordat.",
    ),
    "ledger-forked": (
        "The node's ledger conflicts with a checkpoint that the client verified earlier.",
        "Do not use this node. Notify an auditor, and keep the checkpoint file as evidence.",
    ),
    "node-behind": (
        "The node's ledger is shorter than the one that the client verified earlier.",
        "Try again in a few seconds, or use another node of the department.",
    ),
    "unreachable": (
        "The node did not respond, and all retries are exhausted.",
        "Check the URL, the network, and that the node is running (GET /readyz).",
    ),
    "response-mismatch": (
        "A response belongs to another request. The client has discarded it.",
        "Check that no proxy caches responses or replaces the X-Request-Id header.",
    ),
    "malformed-number": (
        "A number in a list is not valid for the dataset, so `look_up` has not looked it up.",
        "Correct the number. The result says nothing about the person.",
    ),
    "node-too-old": (
        "The node runs an earlier release, which lacks something that the call relies on.",
        "Ask the node's operator to upgrade it.",
    ),
    "no-token": (
        "The string passed as the token is not a valid bearer token.",
        "Pass the token as the second argument, as printed by `concordat-node token add`.",
    ),
    "no-genesis": (
        "The client cannot verify anything without a genesis file.",
        "Pass its path or content as `genesis`.",
    ),
    "file-unreadable": (
        "A genesis file, voter chain or proof file cannot be read.",
        "Pass the path of a readable file, or the file's content as bytes.",
    ),
    "file-unwritable": (
        "The file of an export cannot be written.",
        "Pass a path in an existing, writable directory whose disk has room for the file.",
    ),
    "checkpoint-file-unusable": (
        "The checkpoint file is corrupt, belongs to another ledger, or cannot be written.",
        "Set `checkpoint_file` to another path that the application can write to.",
    ),
}
"""Meaning and remedy of each error code that the client defines. Other codes come from the node."""


class ConcordatError(Exception):
    """Base class of all errors in this package.

    Attributes:
        message: What happened, without the remedy.
        code: A machine-readable error code.
        remedy: What to do next. Defaults to the entry in `CODES`.
        error_class: "denial", "invalid-request" or "failure", as the node states it. The client's
            own errors are failures.
        is_transient: Whether the error usually ends within seconds, so that the client retries.
        may_have_run: False if the node states that the last attempt reached no source or service.
    """

    error_class = "failure"
    is_transient = False
    may_have_run = True

    def __init__(self, message: str, *, code: str, remedy: str = "") -> None:
        remedy = remedy or CODES[code][1]
        super().__init__(f"{message} {remedy}".strip())
        self.message = message
        self.code = code
        self.remedy = remedy


class InvalidArgument(ConcordatError):
    """An argument is invalid, so nothing was sent. Its code is `invalid-request`."""

    error_class = "invalid-request"
    may_have_run = False

    def __init__(self, message: str, remedy: str) -> None:
        super().__init__(message, code="invalid-request", remedy=remedy)


class InvalidProof(ConcordatError):
    """A proof, receipt or checkpoint failed verification."""

    def __init__(self, reason: str, *, remedy: str = "") -> None:
        super().__init__(f"Invalid proof: {reason}.", code="invalid-proof", remedy=remedy)
        self.reason = reason


class UnconfirmedProof(ConcordatError):
    """A proof or checkpoint is correctly signed, but not by the voters of the trust anchor.

    Attributes:
        tree_size: The size of its Merkle tree, for `Client.get_voter_chain`.
        anchor_time_ms: The Unix time of the anchor.
    """

    def __init__(self, tree_size: int, anchor_time_ms: int) -> None:
        date = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(anchor_time_ms // 1000))
        super().__init__(
            f"Unconfirmed: the signers are not the voters of the trust anchor of {date}.",
            code="unconfirmed-proof",
        )
        self.tree_size = tree_size
        self.anchor_time_ms = anchor_time_ms


class NewerVersion(ConcordatError):
    """Only a later version of this package can tell whether a file is valid.

    Attributes:
        unknown: What this version does not know, such as "version 2".
    """

    def __init__(self, unknown: str) -> None:
        super().__init__(
            f"Not verified: it seems to be from a newer version of Concordat ({unknown}).",
            code="newer-version",
        )
        self.unknown = unknown


class LedgerForked(ConcordatError):
    """The node's ledger conflicts with a checkpoint that the client verified earlier."""

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"The node's ledger has forked: {reason}.",
            code="ledger-forked",
        )


class NodeBehind(ConcordatError):
    """The node's ledger is shorter than the one that the client verified earlier."""

    def __init__(self, tree_size: int, seen_tree_size: int) -> None:
        super().__init__(
            f"The node has certified {tree_size} leaves, but this client has already seen "
            f"{seen_tree_size}.",
            code="node-behind",
        )


class NodeUnreachable(ConcordatError):
    """The node did not respond, and all retries are exhausted."""

    is_transient = True

    def __init__(self, reason: str) -> None:
        super().__init__(
            f"The node did not respond: {reason}.",
            code="unreachable",
        )


class ResponseMismatch(ConcordatError):
    """A response belongs to another request, and was discarded."""

    is_transient = True

    def __init__(self, reason: str) -> None:
        super().__init__(f"The response was discarded: {reason}.", code="response-mismatch")
        self.reason = reason


class Problem(ConcordatError):
    """The node returned an error response (RFC 9457 problem details).

    Its `code` is the refusal code if there is one, and otherwise equals `kind`.

    Attributes:
        status: The HTTP status.
        kind: The last part of the problem's `type` URN.
        detail: What went wrong.
        retry_after_s: The value of the `Retry-After` header, if any.
    """

    def __init__(
        self,
        status: int,
        kind: str,
        detail: str,
        *,
        code: str,
        remedy: str,
        retry_after_s: float | None = None,
    ) -> None:
        period = "" if detail.endswith(("?", ".")) else "."
        super().__init__(f"{code}: {detail}{period}", code=code, remedy=remedy)
        self.status = status
        self.kind = kind
        self.detail = detail
        self.retry_after_s = retry_after_s


class AmbiguousGrant(Problem):
    """The application has or had several grants on the dataset, and the request names none.

    Attributes:
        candidates: The `grant_id`, `purpose` and `description` of each.
    """

    def __init__(
        self, status: int, kind: str, detail: str, *, remedy: str, candidates: list[dict[str, str]]
    ) -> None:
        super().__init__(status, kind, detail, code="ambiguous-grant", remedy=remedy)
        self.candidates = candidates


class RowFilterChanged(Problem):
    """The grant's row filter is not the one that the request insists on. Nothing was released.

    Attributes:
        row_filter_digest: The current digest. Read the new filter before you adopt it.
    """

    def __init__(
        self, status: int, kind: str, detail: str, *, remedy: str, row_filter_digest: str
    ) -> None:
        super().__init__(status, kind, detail, code="row-filter-changed", remedy=remedy)
        self.row_filter_digest = row_filter_digest


class ConsentRequired(Problem):
    """The grant relies on consent, which the person has not given or has withdrawn.

    Nothing was released. Send the person to `consent_url`, and repeat the request when they return.
    """

    def __init__(self, status: int, kind: str, detail: str, *, remedy: str, url: str) -> None:
        super().__init__(status, kind, detail, code="consent-required", remedy=remedy)
        self._url = url

    def consent_url(self, *, return_to: str | None = None) -> str:
        """Return the URL of the portal's page on which the person agrees or declines.

        Args:
            return_to: Where the portal sends the person afterwards, with the query parameter
                `consent=given`, `consent=declined` or, if the decision is not confirmed,
                `consent=unknown`. It must be registered with the portal. Anyone can set that
                parameter, so use it only to choose what to display.

        Raises:
            ConsentRequired: This error itself, if the node knows of no portal.
        """
        if not self._url:
            raise self
        if return_to is None:
            return self._url
        return f"{self._url}&{urlencode({'return_to': return_to})}"
