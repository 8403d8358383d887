"""Errors of the client, each with a code for programs and a remedy for people."""

CODES = {
    "proof-refused": (
        "A proof, receipt or checkpoint does not prove what it claims to.",
        "Do not rely on it. Ask for another proof, best from another department's node.",
    ),
    "other-history": (
        "The node shows a ledger that does not continue the one that the client has seen before.",
        "Do not use this node. Tell an auditor, and keep the file of the checkpoint.",
    ),
    "node-behind": (
        "The node has less of the ledger than the client has seen before.",
        "Try again in a few seconds, or ask another node of the department.",
    ),
    "unreachable": (
        "No answer came, in as many tries as are allowed.",
        "Check the address and the network, and whether the node runs (GET /readyz).",
    ),
    "response-mismatch": (
        "A response belongs to another request. The client has discarded it.",
        "Check that no proxy caches responses or replaces the X-Request-Id header.",
    ),
    "no-token": (
        "The text that the app gave is not a token.",
        "Give the token as `concordat-node token add` printed it, after the node's address.",
    ),
    "no-genesis": (
        "The client can check nothing without a genesis file.",
        "Give its path or its bytes as `genesis`.",
    ),
    "file-unreadable": (
        "A genesis, voter chain or proof cannot be read at the path that the app gave.",
        "Give the path of a file that this app may read, or the file's content as bytes.",
    ),
    "memory-unusable": (
        "The file of the newest checkpoint is damaged, of another ledger, or cannot be written.",
        "Name another file as `memory`, one that this app may write.",
    ),
}
"""The client's own codes, each with its meaning and its remedy. All other codes come from the
node."""


class ConcordatError(Exception):
    """The base of all errors of this package.

    code: stable, for programs. remedy: what the reader should do now, from `CODES` unless given.
    """

    def __init__(self, message: str, *, code: str, remedy: str = "") -> None:
        remedy = remedy or CODES[code][1]
        super().__init__(f"{message} {remedy}".strip())
        self.code = code
        self.remedy = remedy


class ProofRefused(ConcordatError):
    """The bytes do not prove their claim."""

    def __init__(self, why: str, *, remedy: str = "") -> None:
        super().__init__(f"Proof refused: {why}.", code="proof-refused", remedy=remedy)
        self.why = why


class OtherHistory(ConcordatError):
    """The node's ledger does not continue the one that the client has seen before."""

    def __init__(self, why: str) -> None:
        super().__init__(
            f"The node shows another history: {why}.",
            code="other-history",
        )


class NodeBehind(ConcordatError):
    """The node has less of the ledger than the client has seen before."""

    def __init__(self, size: int, seen: int) -> None:
        super().__init__(
            f"The node has {size} leaves certified; this client has seen {seen}.",
            code="node-behind",
        )


class Unreachable(ConcordatError):
    """No answer arrived within the allowed number of tries."""

    def __init__(self, why: str) -> None:
        super().__init__(
            f"The node did not answer: {why}.",
            code="unreachable",
        )


class ResponseMismatch(ConcordatError):
    """A response belongs to another request, and was discarded."""

    def __init__(self, why: str) -> None:
        super().__init__(f"The response was discarded: {why}.", code="response-mismatch")
        self.why = why


class Problem(ConcordatError):
    """The node answered with a problem (RFC 9457).

    status: of HTTP. kind: the last part of the problem's type. code: of the refusal, if there is
    one, otherwise the kind. retry_after_s: the wait that the node asks for, or None.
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
        end = "" if detail.endswith(("?", ".")) else "."
        super().__init__(f"{code}: {detail}{end}", code=code, remedy=remedy)
        self.status = status
        self.kind = kind
        self.detail = detail
        self.retry_after_s = retry_after_s
