"""`concordat audit prove`: create stand-alone proof files."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn

import click

from audit.proofs.format import BundleStatement
from audit.sources.loader import is_live
from cli.audit.bundle_parts import (
    add_parts,
    fetch_bundle,
    fetch_if_provider,
    get_receipt_record,
    parse_bundle,
)
from cli.audit.node_prover import NodeCannotProve, NodeProver
from cli.audit.store_prover import StoreProver, open_store_prover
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
from common.click_help import CommandWithLists
from common.id_prefix import PREFIX_LENGTH_MIN, normalize_id
from contracts.exchanges import parse_item
from ledger.signatures import self_test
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

    TARGET is a node's URL, by default the context's, a mirror, which has its own genesis, or a
    stopped node's data directory. It can also be an export, which is replayed first. The proof
    refers to the newest certificate, and is verified before it is saved. `audit check` verifies it
    offline, except for `consistency` (RFC 9162 §2.1.4), which is for other transparency-log tools.

    A bundle discloses no personal data unless you pass --openings-from, with an auditor token of
    the consumer's node. That node logs the disclosure on the ledger.

    To prove that the consumer asked, name the provider's node as TARGET or in --openings-from. If
    the exchange has yet to be acknowledged, a running node waits for that for up to three seconds.

    If several receipts have the exchange ID, the command writes a numbered file for each, such as
    bundle-1.json, and exits with 1.

    \b
    concordat audit prove bundle 5b88423e… audit-mirror -o bundle.json
    concordat audit prove grant $GRANT https://node.example:8400 \\
        --token @auditor.token --genesis genesis.json -o grant.json
    """
    arguments, target = _split_target(kind, arguments)
    if party_urls and kind != "bundle":
        raise click.UsageError("--openings-from applies only to a bundle")
    check_path_is_free(path)
    parties = _connect_parties(party_urls, target, token)
    self_test()
    genesis = None if genesis_path is None else read_genesis(genesis_path)
    values = list(_parse_arguments(KINDS[kind][0], arguments))

    def make_proofs(prover: NodeProver | StoreProver) -> tuple[list[bytes], tuple[int, int]]:
        if kind == "bundle":
            node = connect(target, token) if is_live(target) else None
            files = _prove_bundles(prover, values[0], parties, node, reason)
        elif kind == "receipt":
            files = [file.encode() for file in prover.prove_exchange("receipt", values[0]).files]
        else:
            files = [prover.prove(kind, *values)]
        return files, prover.as_of

    proofs: list[bytes] = []
    if is_live(target):
        try:
            proofs, (height, time_ms) = make_proofs(
                NodeProver(target, token, genesis or require_genesis(None))
            )
        except NodeCannotProve as error:
            error_console.print(f"warning: {error}, so the whole ledger is replayed")
    if not proofs:
        with open_store_prover(target, token, genesis, kind=kind) as prover:
            proofs, (height, time_ms) = make_proofs(prover)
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
    prover: NodeProver | StoreProver,
    prefix: str,
    parties: Sequence[Client],
    node: Client | None,
    reason: str,
) -> list[bytes]:
    """Return a bundle for each receipt, first those for which the parties supplied a part."""
    found = prover.prove_exchange("bundle", prefix, wait_s=ACKNOWLEDGEMENT_WAIT_S)
    files = [file.encode() for file in found.files]
    bundles = list(map(parse_bundle, files))
    exchange_id = parse_item(bundles[0].receipt.item).exchange_id
    supplied = [fetch_bundle(party, exchange_id, reason) for party in parties]
    if node is not None and not any(each.request_signature for each in supplied):
        supplied += fetch_if_provider(node, exchange_id, bundles)
    by_record: dict[bytes, list[BundleStatement]] = {}
    for bundle in supplied:
        by_record.setdefault(get_receipt_record(bundle).record_id, []).append(bundle)
    completed = [add_parts(prover, exchange_id, *each) for each in by_record.items()]
    return completed + [
        file
        for file, bundle in zip(files, bundles, strict=True)
        if get_receipt_record(bundle).record_id not in by_record
    ]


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


def _parse_arguments(argument_names: Sequence[str], texts: Sequence[str]) -> Iterator[Any]:
    """Parse a proof kind's arguments according to their names in `KINDS`."""
    for name, text in zip(argument_names, texts, strict=True):
        if not name.endswith("_ID"):
            yield click.IntRange(min=1)(text)
        elif re.fullmatch(rf"[0-9a-f]{{{PREFIX_LENGTH_MIN},64}}", prefix := normalize_id(text)):
            yield prefix
        else:
            raise CommandError(
                f"{prefix} is not an id",
                f"Specify 64 hexadecimal digits, or a prefix of at least {PREFIX_LENGTH_MIN}.",
            )
