"""`concordat audit prove`: create stand-alone proof files."""

import re
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn

import click
from msgspec.structs import replace

from audit.leaves import read_ledger_id
from audit.mirror.reader import read_mirror_genesis
from audit.proofs.build import Prover
from audit.proofs.format import BundleOpenings, BundleStatement, ReceiptStatement, parse_proof
from audit.sources.loader import check_ledger, is_live
from audit.sources.mirror_source import MirrorSource, read_status
from audit.sources.replayed_source import with_derived_keys
from cli.audit.target import open_target
from cli.client import (
    Client,
    ReasonOption,
    connect,
    resolve_target,
    target_options,
)
from cli.output import CommandError, ExitCode, Output, console, error_console, format_option
from cli.proof_files import (
    GenesisOption,
    check_path_is_free,
    read_genesis,
    require_genesis,
    write_new_file,
)
from cli.trust_anchor import confirm_source
from common.click_help import CommandWithLists
from common.id_prefix import PREFIX_LENGTH_MIN, find_ids, normalize_id
from contracts.request_signatures import RequestSignature
from ledger.records import parse_leaf
from ledger.signatures import self_test
from ledger.store_keys import KeyValueReader
from ledger.timestamps import format_time

KINDS = {
    "bundle": (("EXCHANGE_ID",), "who released what to whom, when and why"),
    "record": (("RECORD_ID",), "the record is in the ledger"),
    "tlog-proof": (("RECORD_ID",), "the same, as a C2SP tlog-proof"),
    "receipt": (("EXCHANGE_ID",), "the exchange has this receipt"),
    "grant": (("GRANT_ID",), "the grant's terms and status"),
    "receipts": (("GRANT_ID",), "all receipts under the grant"),
    "voters": ((), "the voters since genesis, up to a trust anchor"),
    "consistency": (("OLD_SIZE", "NEW_SIZE"), "one tree is a prefix of the other"),
}
"""Arguments and description of each proof kind, named after its `Prover` method."""

ACKNOWLEDGEMENT_WAIT_S = 3.0
"""A consumer's node collects acknowledgements for two seconds, and then needs a block."""


@click.command(
    cls=CommandWithLists,
    lists={
        "KIND and ARGUMENTS": {
            " ".join((kind, *names)): meaning for kind, (names, meaning) in KINDS.items()
        }
    },
)
@click.argument("kind", type=click.Choice(tuple(KINDS)), metavar="KIND")
@click.argument("arguments", nargs=-1, metavar="[ARGUMENTS]... [TARGET]")
@GenesisOption
@click.option(
    "-o",
    "--output",
    "path",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create; it must not exist.",
)
@click.option(
    "--openings-from",
    "party_urls",
    metavar="URL[=TOKEN]",
    multiple=True,
    help="For a bundle: the node of either party. The consumer's discloses the query, case and "
    "official. The provider's adds only the consumer's signature on the request. Repeat it "
    "for both.",
)
@ReasonOption
@target_options
@format_option
def prove(
    kind: str,
    arguments: tuple[str, ...],
    genesis_path: Path | None,
    path: Path,
    party_urls: tuple[str, ...],
    reason: str,
    token: str | None,
    output: Output,
) -> None:
    """Write an evidence bundle, or a proof of one statement, about the ledger in TARGET.

    TARGET is a mirror, which has its own genesis, or a stopped node's data directory. It can also
    be an export or a node's URL, by default the context's; the ledger is then replayed first. The
    proof refers to the newest certificate. `audit check` verifies it, except for `consistency`
    (RFC 9162 §2.1.4), which is for other transparency-log tools.

    A bundle discloses no personal data unless you pass --openings-from, with an auditor token of
    the consumer's node. That node logs the disclosure on the ledger.

    To prove that the consumer asked, name the provider's node as TARGET or in --openings-from. For
    a bundle from a running node, the command first waits three seconds, in case the exchange has
    yet to be acknowledged.

    If several receipts have the exchange ID, the command writes a numbered file for each, such as
    bundle-1.json, and exits with 1.

    \b
    concordat audit prove bundle 5b88423e… audit-mirror -o bundle.json
    concordat audit prove grant $GRANT https://node.example:8400 \\
        --token @auditor.token --genesis genesis.json -o grant.json
    """
    argument_names, _ = KINDS[kind]
    arguments, target = _split_target(kind, arguments)
    if party_urls and kind != "bundle":
        raise click.UsageError("--openings-from applies only to a bundle")
    check_path_is_free(path)
    parties = _connect_parties(party_urls, target, token)
    self_test()
    genesis = None if genesis_path is None else read_genesis(genesis_path)
    if kind == "bundle" and is_live(target):
        time.sleep(ACKNOWLEDGEMENT_WAIT_S)
    with open_target(target, token, genesis) as source:
        if genesis is None and isinstance(source, MirrorSource):
            genesis = read_mirror_genesis(Path(target), read_status(Path(target)).ledger_id)
        if genesis is None:
            genesis = require_genesis(None)
            check_ledger(target, read_ledger_id(source), genesis)
        store = with_derived_keys(genesis, source)
        prover = Prover(genesis, store)
        confirm_source(target, genesis, prover.voters())
        values = list(_parse_arguments(store, argument_names, arguments))
        if kind == "bundle":
            receipts = prover.find_receipts(values[0])
            supplied = [_fetch_bundle(party, values[0], reason) for party in parties]
            if is_live(target) and not any(each.request_signature for each in supplied):
                supplied += _fetch_if_provider(connect(target, token), values[0], receipts)
            proofs = _prove_bundles(prover, values[0], receipts, supplied)
        elif kind == "receipt":
            proofs = [prover.prove_receipt(each) for each in prover.find_receipts(values[0])]
        else:
            proofs = [getattr(prover, kind.replace("-", "_"))(*values)]
        height, time_ms = prover.certificate.height, prover.time_ms
    if len(proofs) > 1:
        _report_repeated_id(path, proofs)
    [data] = proofs
    write_new_file(path, data, is_public=kind != "bundle")
    output.result(
        {"file": path, "size_bytes": len(data), "height": height, "time_ms": time_ms},
        lambda: console.print(
            f"{path}: {len(data)} bytes, as of height {height}, {format_time(time_ms)}"
        ),
    )


def _split_target(kind: str, words: tuple[str, ...]) -> tuple[tuple[str, ...], str]:
    names, _ = KINDS[kind]
    if len(words) == len(names) + 1:
        return words[:-1], words[-1]
    if len(words) == len(names) and (url := resolve_target(default="")):
        return words, url
    raise click.UsageError(f"{kind} takes {' '.join(names) or 'nothing'}, then TARGET")


def _connect_parties(party_urls: Sequence[str], target: str, token: str | None) -> list[Client]:
    parties = [each.partition("=") for each in party_urls]
    recipients = [url for url, _, own_token in parties if not own_token]
    recipients += [target] if is_live(target) else []
    if token is not None and len({url.rstrip("/") for url in recipients}) > 1:
        raise click.UsageError("both nodes would receive the token: use --openings-from URL=@FILE")
    return [connect(url, own_token or token) for url, _, own_token in parties]


def _prove_bundles(
    prover: Prover,
    exchange_id: bytes,
    receipts: Sequence[ReceiptStatement],
    supplied: Sequence[BundleStatement],
) -> list[bytes]:
    """Return a bundle for each receipt, first those for which the parties supplied a part."""
    by_record: dict[bytes, list[BundleStatement]] = {}
    for bundle in supplied:
        by_record.setdefault(parse_leaf(bundle.receipt.record.leaf).record_id, []).append(bundle)
    proofs = []
    for record_id, bundles in by_record.items():
        openings = signature = None
        for bundle in bundles:
            if bundle.openings != BundleOpenings():
                openings = bundle.openings
            if part := bundle.request_signature:
                signature = RequestSignature(part.created_ms, part.digest, part.key, part.signature)
        proofs.append(prover.bundle(exchange_id, record_id, openings, signature=signature))
    others = [each for each in receipts if parse_leaf(each.record.leaf).record_id not in by_record]
    return proofs + [prover.prove_bundle(each) for each in others]


def _report_repeated_id(path: Path, proofs: Sequence[bytes]) -> NoReturn:
    """Write numbered files, so that none of them passes for the only receipt."""
    paths = [path.with_stem(f"{path.stem}-{number + 1}") for number in range(len(proofs))]
    for each in paths:
        check_path_is_free(each)
    for each, data in zip(paths, proofs, strict=True):
        write_new_file(each, data)
    raise CommandError(
        f"at least {len(proofs)} receipts have this exchange id; their proofs are in {paths[0]} "
        f"to {paths[-1]}",
        "Read each with `concordat audit check`, and ask the providers. `concordat audit findings` "
        "lists every repeated receipt.",
        exit_code=ExitCode.FINDING,
    )


def _fetch_if_provider(
    node: Client, exchange_id: bytes, receipts: Sequence[ReceiptStatement]
) -> list[BundleStatement]:
    """Fetch the bundle with the consumer's signature, if this is the provider's node."""
    providers = {parse_leaf(each.record.leaf).header.department for each in receipts}
    try:
        if providers == {node.get("/v1/whoami")["department"]}:
            # A department is both parties when its portal reads its own access log.
            return [replace(_fetch_bundle(node, exchange_id, ""), openings=BundleOpenings())]
    except CommandError as error:
        error_console.print(f"warning: the bundle lacks the consumer's signature: {error.message}")
    return []


def _fetch_bundle(node: Client, exchange_id: bytes, reason: str) -> BundleStatement:
    """Return the bundle from a party's node, without verifying it."""
    path = f"/v1/exchanges/{exchange_id.hex()}/bundle"
    bundle = parse_proof(node.request("GET", path, parameters={"reason": reason}).content).statement
    if not isinstance(bundle, BundleStatement):
        raise CommandError(f"{node.url} did not return an evidence bundle", "Check the URL.")
    return bundle


def _parse_arguments(
    source: KeyValueReader, argument_names: Sequence[str], texts: Sequence[str]
) -> Iterator[Any]:
    """Parse a proof kind's arguments according to their names in `KINDS`."""
    for name, text in zip(argument_names, texts, strict=True):
        if name.endswith("_ID"):
            yield _resolve_id(source, normalize_id(text), kind=name.removesuffix("_ID").lower())
        else:
            yield click.IntRange(min=1)(text)


def _resolve_id(source: KeyValueReader, text: str, *, kind: str) -> bytes:
    """Expand an id prefix that matches exactly one id. A full id is not looked up."""
    if not re.fullmatch(rf"[0-9a-fA-F]{{{PREFIX_LENGTH_MIN},64}}", text):
        raise CommandError(
            f"{text} is not an id",
            f"Specify 64 hexadecimal digits, or a prefix of at least {PREFIX_LENGTH_MIN}.",
        )
    matches = [text] if len(text) == 64 else find_ids(source, text.lower(), kind=kind)
    if len(matches) != 1:
        if matches:
            raise CommandError(f"more than one {kind} matches {text}", "Specify the full id.")
        raise CommandError(
            f"no {kind} matches {text}",
            f"Check that this is the id of the {kind}, and that the ledger's copy is up to date.",
        )
    return bytes.fromhex(matches[0])
