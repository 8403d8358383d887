"""Gets proofs from a running node, which is not trusted, instead of replaying its ledger.

Each proof is verified against the genesis file and the saved trust anchor, and must be about what
was asked. What remains up to the node is the same as if it served its ledger: it can answer as of
an earlier block, which the proof states, and it can withhold a receipt, an acknowledgement or a
void, whose absence no proof claims.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import click
import msgspec

from audit.proofs.build import (
    ExchangeKind,
    ExchangeProofs,
    convert_to_tlog_proof,
    prove_consistency,
)
from audit.proofs.format import BundleOpenings, HexId, InvalidProof, parse_proof
from audit.proofs.trust import TrustRoot, UnconfirmedProof
from audit.proofs.verify import VerifiedProof, check_proof
from audit.sources.live_source import NodeRefusal, create_client, fetch_response
from audit.sources.loader import check_ledger, read_secret
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli.client import load_credentials
from cli.output import CommandError, ExitCode
from cli.trust_anchor import confirm_source
from ledger.codec import DECODE_ERRORS
from ledger.errors import Malformed
from ledger.genesis import GenesisFile
from ledger.records import parse_leaf
from ledger.tree import TILE_HEIGHT, TILE_WIDTH, NodeReader, hashes_of, root_of, tile_path
from ledger.types import HASH_BYTES, Natural, TreeSize

PROOF_TIMEOUT_S = 300.0
"""How long a node may take for a proof. That of all receipts under a grant can be large."""

_ROUTES = {
    "record": ("/v1/records/{}/proof", "record_id"),
    "grant": ("/v1/grants/{}/proof", "grant_id"),
    "receipts": ("/v1/grants/{}/receipts-proof", "grant_id"),
}
"""The route of each kind of proof, and the fact that names its subject."""


class NodeCannotProve(Exception):
    """The node does not build this proof at the moment, but it may still serve its ledger."""


class NodeProver:
    """The verified proofs of one node.

    Methods raise CommandError, SourceUnreadable and NodeCannotProve.

    Attributes:
        as_of: The height and Unix time of the block of the proof that was verified last.
    """

    def __init__(self, url: str, token: str | None, genesis: GenesisFile) -> None:
        """Connect to a node until the command ends, and check that it has the genesis's ledger."""
        self._url = url
        self._http = create_client(url, read_secret(url, load_credentials(url, token)))
        click.get_current_context().call_on_close(self._http.close)
        self._genesis = genesis
        self._chain = b""
        self.as_of = (0, 0)
        with self._blaming_node():
            identity = self._decode(fetch_response(self._http, "/v1/whoami", {})[0], _Identity)
        check_ledger(url, bytes.fromhex(identity.ledger_id), genesis)

    def prove(self, kind: str, *arguments: Any) -> bytes:
        """Return a proof of a kind that is not about an exchange. Ids are hexadecimal prefixes."""
        if kind == "tlog-proof":
            data = self.prove("record", *arguments)
            return convert_to_tlog_proof(data, TrustRoot(self._genesis, self._chain))
        if kind in _ROUTES:
            (path, subject), [prefix] = _ROUTES[kind], arguments
            data = self._fetch(path.format(prefix))
            self._verify_subject(data, kind, subject, prefix)
            return data
        chain = self._fetch_confirmed_chain()
        anchor = TrustRoot(self._genesis, chain).anchor
        assert anchor.checkpoint is not None, "a voter chain ends at a certified block"
        self.as_of = (anchor.height, anchor.time_ms)
        if kind == "voters":
            return chain
        old_size, new_size = arguments
        nodes = self.open_tree(TreeSize(anchor.checkpoint.tree_size))
        return prove_consistency(nodes, old_size, new_size, anchor.checkpoint)

    def prove_exchange(
        self,
        kind: ExchangeKind,
        prefix: str,
        *,
        record_id: bytes | None = None,
        request_key: bytes | None = None,
        wait_s: float = 0,
    ) -> ExchangeProofs:
        """Like `Prover.exchange`. The node waits up to `wait_s` for an acknowledgement."""
        response = self._fetch(
            f"/v1/exchanges/{prefix}/proofs",
            kind=kind,
            record_id=record_id and record_id.hex(),
            request_key=request_key and request_key.hex(),
            wait_ms=round(1000 * wait_s),
        )
        with self._blaming_node():
            proofs = self._decode(response, ExchangeProofs)
            receipts = set[tuple[int, int, int]]()
            for file in map(str.encode, proofs.files):
                prefix = self._verify_subject(file, kind, "exchange_id", prefix)
                statement: Any = parse_proof(file).statement
                part = statement.receipt if kind == "bundle" else statement
                receipts.add((part.record.leaf_index, part.line, part.item_index))
                if record_id not in (None, parse_leaf(part.record.leaf).record_id):
                    raise InvalidProof("proof file", "its receipt is in another record")
                # The file is meant for others, so only the user may put personal data into it.
                if kind == "bundle" and statement.openings != BundleOpenings():
                    raise InvalidProof("bundle", "it has openings that were not requested")
            if len(receipts) < len(proofs.files):
                raise InvalidProof("response", "it has one receipt twice")
        return proofs

    def verify(self, data: bytes) -> VerifiedProof:
        """Verify a proof file that is based on one of the node's certificates.

        Raises:
            InvalidProof: The file is invalid.
        """
        trusted = TrustedCheckpointStore().list_anchors(self._genesis.ledger_id)
        self._chain = self._fetch_confirmed_chain(
            self._decode(data, _Envelope).certificate.tree_size
        )
        proof = check_proof(data, self._genesis, self._chain, trusted=trusted)
        self.as_of = (proof.checkpoint.height, proof.time_ms)
        return proof

    def fetch_voter_chain(self, tree_size: int = 0) -> bytes:
        """Return the node's valid voter chain, without comparing it with the saved anchor."""
        chain, _ = fetch_response(self._http, "/v1/ledger/voters", {"tree_size": tree_size})
        with self._blaming_node():
            TrustRoot(self._genesis, chain)
        return chain

    def open_tree(self, size: TreeSize) -> NodeReader:
        """Open the node's unverified tree, of which a proof reads a few tiles."""

        @cache
        def fetch_tile(level: int, index: int) -> list[bytes]:
            width = min(TILE_WIDTH, (size >> (TILE_HEIGHT * level)) - index * TILE_WIDTH)
            path = tile_path(level=level, index=index, width=width)
            try:
                tile, _ = fetch_response(self._http, f"/{path}", {})
            except NodeRefusal as error:
                if error.problem is None or error.problem.code != "not-found":
                    raise
                tile = b""
            if len(tile) != width * HASH_BYTES:
                raise Malformed("ledger", f"{self._url} has no valid {path}")
            return hashes_of(tile)

        def read(level: int, index: int) -> bytes:
            tile_level, height = divmod(level, TILE_HEIGHT)
            tile_index, offset = divmod(index << height, TILE_WIDTH)
            return root_of(fetch_tile(tile_level, tile_index)[offset : offset + (1 << height)])

        return read

    def _fetch_confirmed_chain(self, tree_size: int = 0) -> bytes:
        chain = self.fetch_voter_chain(tree_size)
        confirm_source(self._url, self._genesis, chain)
        return chain

    def _verify_subject(self, data: bytes, kind: str, subject: str, prefix: str) -> str:
        """Verify a proof, and that it is about what was asked. Return its subject's full id."""
        with self._blaming_node():
            proof = self.verify(data)
            if proof.kind != kind or not proof.facts[subject].startswith(prefix):
                raise InvalidProof("proof file", f"it is not the {kind} proof of {prefix}")
        full_id: str = proof.facts[subject]
        return full_id

    def _fetch(self, path: str, **parameters: Any) -> bytes:
        params = {name: value for name, value in parameters.items() if value is not None}
        try:
            return fetch_response(self._http, path, params, timeout_s=PROOF_TIMEOUT_S)[0]
        except NodeRefusal as error:
            if (problem := error.problem) is None:
                raise
        if problem.detail.startswith("there is no route "):
            raise NodeCannotProve(f"{self._url} runs an earlier release")
        if problem.code == "busy":  # without a quorum, its state stays ahead of its certificate
            raise NodeCannotProve(f"{self._url} is busy ({problem.detail})")
        raise CommandError(f"{self._url}: {problem.detail}", problem.remedy, code=problem.code)

    @staticmethod
    def _decode[Value](data: bytes, value_type: type[Value]) -> Value:
        try:
            return msgspec.json.decode(data, type=value_type)
        except DECODE_ERRORS as error:
            raise InvalidProof("response", str(error)) from None

    @contextmanager
    def _blaming_node(self) -> Iterator[None]:
        try:
            yield
        except UnconfirmedProof as error:
            raise CommandError(
                f"{self._url} is unconfirmed: {error}",
                "Use a current node, mirror or ledger export.",
                exit_code=ExitCode.UNCONFIRMED,
            ) from None
        except InvalidProof as error:
            raise CommandError(
                f"{self._url} sent no valid proof: {error}",
                "Use another department's node, and run `concordat audit verify` on this one.",
                exit_code=ExitCode.FINDING,
            ) from None


class _Identity(msgspec.Struct):
    ledger_id: HexId


class _Certificate(msgspec.Struct):
    tree_size: Natural


class _Envelope(msgspec.Struct):
    certificate: _Certificate
