"""Adds to an evidence bundle what only the parties have: openings and the request's signature."""

from collections.abc import Sequence

from msgspec.structs import replace

from audit.proofs.format import BundleOpenings, BundleStatement, InvalidProof, parse_proof
from cli.audit.node_prover import NodeProver
from cli.audit.store_prover import StoreProver
from cli.client import Client
from cli.output import CommandError, error_console
from ledger.records import Record, parse_leaf


def parse_bundle(data: bytes) -> BundleStatement:
    """Parse an evidence bundle without verifying it. Raises InvalidProof or NewerVersion."""
    statement = parse_proof(data).statement
    if not isinstance(statement, BundleStatement):
        raise InvalidProof("proof file", "it is not an evidence bundle")
    return statement


def get_receipt_record(bundle: BundleStatement) -> Record:
    """Return the record that contains a bundle's receipt."""
    return parse_leaf(bundle.receipt.record.leaf)


def fetch_bundle(node: Client, exchange_id: bytes, reason: str) -> BundleStatement:
    """Return the bundle from a party's node, without verifying it."""
    path = f"/v1/exchanges/{exchange_id.hex()}/bundle"
    try:
        return parse_bundle(node.request("GET", path, parameters={"reason": reason}).content)
    except InvalidProof as error:
        raise CommandError(
            f"{node.url} did not return an evidence bundle: {error}", "Check the URL."
        ) from None


def fetch_if_provider(
    node: Client, exchange_id: bytes, bundles: Sequence[BundleStatement]
) -> list[BundleStatement]:
    """Fetch the bundle with the consumer's signature, if this is the provider's node."""
    providers = {get_receipt_record(each).header.department for each in bundles}
    try:
        if providers == {node.get("/v1/whoami")["department"]}:
            # A department is both parties when its portal reads its own access log.
            return [replace(fetch_bundle(node, exchange_id, ""), openings=BundleOpenings())]
    except CommandError as error:
        error_console.print(f"warning: the bundle lacks the consumer's signature: {error.message}")
    return []


def add_parts(
    prover: NodeProver | StoreProver,
    exchange_id: bytes,
    record_id: bytes,
    supplied: Sequence[BundleStatement],
) -> bytes:
    """Return the verified bundle of the receipt in a record, with the parties' parts.

    All else comes from `prover`, so a party cannot leave out an acknowledgement or a void.
    """
    openings, signature = BundleOpenings(), None
    for bundle in supplied:
        if bundle.openings != BundleOpenings():
            openings = bundle.openings
        signature = bundle.request_signature or signature
    found = prover.prove_exchange(
        "bundle", exchange_id.hex(), record_id=record_id, request_key=signature and signature.key
    )
    if len(found.files) > 1:
        raise CommandError(
            f"at least {len(found.files)} receipts have the exchange id {exchange_id.hex()}",
            "Run the command without --openings-from, which writes a file for each.",
        )
    proof = parse_proof(found.files[0].encode())
    if signature is not None and found.key_state is not None:
        signature = replace(signature, key_state=found.key_state)
    statement = replace(proof.statement, openings=openings, request_signature=signature)
    data = replace(proof, statement=statement).to_json()
    try:
        prover.verify(data)
    except InvalidProof as error:
        raise CommandError(f"a party's part is invalid: {error}", error.remedy) from None
    return data
