"""Compares the checkpoints of running nodes with a mirror, and attributes forks to departments."""

import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

import httpx2
import msgspec

from audit.evidence.blame import collect_evidence
from audit.evidence.forks import is_signed_by, read_head_anchor
from audit.evidence.format import check_evidence
from audit.evidence.statements import ConsistencyPath, Statements, certificate_statements
from audit.mirror import Mirror
from audit.mirror.reader import read_voter_history
from audit.monitor.store import FindingStore, MonitorFinding, derive_id
from audit.sources.live_source import create_client
from audit.verify.resume import contains_checkpoint
from audit.verify.verifier import SourceUnreadable
from common.files import replace_file
from common.proxy import describe_proxy_failure
from ledger.anchors import Anchor
from ledger.checkpoints import (
    Certificate,
    are_conflicting,
    certificate_from_note,
)
from ledger.errors import Malformed
from ledger.notes import NOTE_BYTES_MAX, parse_note

TIMEOUT_S = 5.0

NodeState = Literal["consistent", "forked", "invalid", "unavailable"]


class WatchedNode(NamedTuple):
    """A node's URL, and an auditor token that it issued."""

    url: str
    token: str


@dataclass(slots=True)
class Observation:
    """What one round has learned about a node.

    Attributes:
        state: `consistent` includes lagging nodes. `forked` means that the node conflicts with the
            mirror, either of which may be the honest one: a quorum signed each of them.
        is_newer: Whether only a later version of this software can follow the node's ledger.
        certificate: The node's newest certificate, unverified.
        statements: The signatures and the path that show a conflict.
    """

    node: WatchedNode
    state: NodeState = "unavailable"
    error: str = ""
    is_newer: bool = False
    certificate: Certificate | None = None
    statements: Statements | None = None

    @property
    def tree_size(self) -> int:
        """The tree size that the node claims, or 0."""
        return 0 if self.certificate is None else self.certificate.tree_size


class _ConsistencyProof(msgspec.Struct):
    hashes: tuple[bytes, ...]


def observe_node(node: WatchedNode) -> Observation:
    """Fetch a node's newest certificate."""
    try:
        note = parse_note(_fetch(node, "/v1/checkpoint"))
        return Observation(node, certificate=certificate_from_note(note))
    except (SourceUnreadable, Malformed) as error:
        return Observation(node, error=str(error))


def _fetch(node: WatchedNode, path: str, **params: int) -> bytes:
    """GET a small document within about twice TIMEOUT_S. Raises SourceUnreadable."""
    deadline_s, body = time.monotonic() + TIMEOUT_S, b""
    with create_client(node.url, node.token) as http:
        try:
            with http.stream("GET", path, params=params, timeout=TIMEOUT_S) as response:
                if response.status_code != 200:
                    raise SourceUnreadable(f"it responded with status {response.status_code}")
                for chunk in response.iter_raw():
                    body += chunk
                    if len(body) > NOTE_BYTES_MAX or time.monotonic() > deadline_s:
                        raise SourceUnreadable("its response is too large or too slow")
        except httpx2.HTTPError as error:
            message = describe_proxy_failure(node.url, error) or str(error)
            raise SourceUnreadable(message or type(error).__name__) from None
    return body


def compare_with_mirror(observation: Observation, mirror: Mirror) -> None:
    """Update an observation's state, at a cost that does not depend on the ledger's size."""
    certificate, status = observation.certificate, mirror.status
    if certificate is None:
        return
    if certificate.ledger_id != mirror.genesis.ledger_id:
        observation.error = "it serves another ledger, which may be a successor"
        return
    head = status.checkpoint
    paths: tuple[ConsistencyPath, ...] = ()
    if certificate.height <= head.height or certificate.tree_size <= head.tree_size:
        is_forked = not contains_checkpoint(mirror.ledger.get, certificate.checkpoint)
    else:  # The mirror could not follow this node.
        sizes = {"old": head.tree_size, "new": certificate.tree_size}
        try:
            body = _fetch(observation.node, "/v1/ledger/consistency", **sizes)
            hashes = msgspec.json.decode(body, type=_ConsistencyProof).hashes
        except SourceUnreadable, msgspec.MsgspecError:
            hashes = ()
        paths = (ConsistencyPath(head.tree_size, certificate.tree_size, hashes),)
        is_forked = are_conflicting(head, certificate.checkpoint, hashes)
        if not is_forked:
            observation.error = observation.error or "it does not serve its newest blocks"
            return
    if is_forked and not _has_quorum(certificate, mirror):
        observation.state, observation.error = "invalid", "certificate-invalid"
        return
    observation.state = "forked" if is_forked else "consistent"
    observation.statements = certificate_statements(certificate) + Statements(paths=paths)


def _has_quorum(certificate: Certificate, mirror: Mirror) -> bool:
    """Return whether a quorum of the mirror's voters at that height signed a certificate.

    Other signers are ignored, because the voters of another history may have changed.
    """
    byzantine_voters = mirror.genesis.genesis.byzantine_voters
    return any(
        is_signed_by(certificate.checkpoint, certificate.signers, voters, byzantine_voters)
        for voters in read_voter_history(mirror.ledger).required_sets(certificate.height)
    )


def _predates_voters(observation: Observation, mirror: Mirror, anchor: Anchor) -> bool:
    """Return whether a node's newest block is from before the anchor's voters took over."""
    assert observation.certificate is not None, "the node was compared with the mirror"
    height = min(observation.certificate.height - 1, anchor.height)
    return read_voter_history(mirror.ledger).voters_after(max(0, height)) != anchor.voters


def record_fork(
    observations: Sequence[Observation],
    mirror: Mirror,
    store: FindingStore,
    now_ms: int,
    anchor: Anchor | None,
) -> None:
    """Record one finding for a fork, and save its evidence in the mirror's directory.

    The mirror may have followed the forked node, so the suspects are the smaller side. That is only
    an indication; departments are accused only if they signed both histories.
    """
    forked = [each for each in observations if each.state == "forked"]
    if not forked:
        if all(each.state == "consistent" for each in observations):
            store.end_incident("fork")
        return
    # A node with a smaller tree may belong to either side.
    size_min = min(mirror.status.tree_size, *(each.tree_size for each in forked))
    ours = sorted(
        each.node.url
        for each in observations
        if each.state == "consistent" and each.tree_size >= size_min
    ) or [mirror.status.source]
    theirs = sorted(each.node.url for each in forked)
    suspects = sorted({*ours, *theirs}) if len(ours) == len(theirs) else min(ours, theirs, key=len)
    if anchor is not None and all(_predates_voters(each, mirror, anchor) for each in forked):
        suspects = theirs  # the anchor confirms the mirror, however many nodes serve a forgery
    since_ms = store.begin_incident("fork", now_ms)
    proven_id = derive_id("fork", since_ms, suspects, "proven")
    if store.get(proven_id) is not None:
        return
    details: dict[str, str | int] = {"nodes": ", ".join(suspects)}
    accused: set[str] = set()
    extra = sum((each.statements for each in forked if each.statements), Statements())
    for data in collect_evidence(mirror.genesis, [mirror.ledger], extra):
        anchors = list(filter(None, [read_head_anchor(mirror.ledger)]))
        evidence = check_evidence(data, mirror.genesis).confirm(anchors)
        accused |= {*evidence.departments, *evidence.vouched_departments}
        if evidence.accused:
            path = mirror.path / "evidence" / f"fork-{derive_id(data)}.json"
            path.parent.mkdir(exist_ok=True)
            replace_file(path, data)
            details["evidence"] = str(path)
    signers = tuple(sorted(accused))
    store.put(
        MonitorFinding(
            proven_id if signers else derive_id("fork", since_ms, suspects),
            "fork",
            since_ms,
            signers,
            f"{' or '.join(suspects)} may have forked: the history of {', '.join(theirs)} "
            f"conflicts with the one that the mirror shares with {', '.join(ours)}. "
            + (
                f"Both were signed by {', '.join(signers)}."
                if signers
                else "No current voter is proven to have signed both."
            ),
            "Tell the consortium, and keep the evidence for `concordat audit check`. `concordat "
            "audit compare` shows where the histories diverge.",
            details,
        )
    )
