"""`concordat consortium`: makes a genesis from enrolment files, for every founder to sign.

No department hands out a private key. Each makes its enrolment with `concordat-node init`. One
person assembles them, and all compare the fingerprint by telephone. Then each signs on its own
machine.
"""

import time
from collections.abc import Sequence
from difflib import get_close_matches
from itertools import count
from pathlib import Path
from typing import Any

import click

from audit.sources.paths import ExistingFile
from cli.consortium.offline_signer import read_key
from cli.output import Failure, JsonOption, console, emit_json, fields, table
from contracts.consortium import SETTINGS, check_genesis
from ledger.checkpoints import signatures_needed
from ledger.codec import encode
from ledger.errors import LedgerError
from ledger.genesis import (
    EnrolledDepartment,
    Genesis,
    GenesisFile,
    Setting,
    parse_enrolment_file,
    parse_genesis,
    parse_genesis_file,
)
from ledger.signatures import Signer

FilePath = click.Path(path_type=Path, dir_okay=False)


@click.command()
@click.argument("enrolments", nargs=-1, required=True, type=ExistingFile)
@click.option("--title", required=True, help="The consortium's name.")
@click.option(
    "-o",
    "--output",
    type=FilePath,
    default=Path("genesis.json"),
    show_default=True,
    help="File to write; nothing is overwritten.",
)
@click.option("--voter", "voters", multiple=True, help="Department that votes; default: all.")
@click.option(
    "--set",
    "settings",
    multiple=True,
    help="name=value, such as byzantine-voters=1; see docs/reference/format-fields.md.",
)
def assemble(
    enrolments: tuple[Path, ...],
    title: str,
    output: Path,
    voters: tuple[str, ...],
    settings: tuple[str, ...],
) -> None:
    """Make an unsigned genesis from the departments' ENROLMENTS.

    \b
    concordat consortium assemble *.enrolment.json --title "Our city" \\
        --voter housing --voter health --voter transport
    """
    if output.exists():
        raise Failure(f"{output} is there already", "Remove it, or give another name with -o.")
    departments: list[EnrolledDepartment] = []
    for path in enrolments:
        file = _explained(parse_enrolment_file, path.read_bytes(), str(path))
        try:
            file.check()
        except LedgerError as error:
            raise Failure(f"{path}: {error}", error.remedy) from None
        name = file.enrolment.department.department
        if any(entry.department == name for entry in departments):
            raise Failure(f"{path}: {name} was given twice", "Give one enrolment a department.")
        departments.append(file.enrolment.department)
    departments.sort(key=lambda entry: entry.department)
    names = {entry.department for entry in departments}
    for name in voters:
        if name not in names:
            raise Failure(f"{name} has no enrolment here", f"Enrolled are: {', '.join(names)}")
    genesis = Genesis(
        version=1,
        title=title,
        created_ms=time.time_ns() // 1_000_000,
        departments=tuple(departments),
        voters=tuple(
            sorted(
                node.node_id
                for entry in departments
                if not voters or entry.department in voters
                for node in entry.nodes
            )
        ),
        settings=tuple(sorted(_settings(settings), key=lambda entry: entry.name)),
    )
    data = encode(genesis)
    try:
        parse_genesis(data)
        check_genesis(genesis)
    except LedgerError as error:
        raise Failure(str(error), error.remedy) from None
    file = GenesisFile(genesis, data, ())
    output.write_bytes(file.to_json())
    console.print(f"{output}: {len(departments)} departments, {len(genesis.voters)} voters")
    _show_signatures(genesis)
    console.print(f"fingerprint: {file.fingerprint}")
    console.print(
        f"next: send {output} to every founder, who compares the fingerprint by telephone"
    )
    console.print("and runs `concordat consortium sign`")


@click.command()
@click.argument("genesis_path", type=ExistingFile)
@click.option(
    "--keys",
    type=click.Path(path_type=Path, file_okay=False),
    required=True,
    help="The folder of private keys that `concordat-node init` made.",
)
@click.option("--department", required=True, help="Short name of the department.")
@click.option(
    "--fingerprint",
    help="The fingerprint that you heard by telephone. The command asks for it if it is missing.",
)
@click.option("-o", "--output", type=FilePath, help="Default: DEPARTMENT.genesis.json beside it.")
def sign(
    genesis_path: Path, keys: Path, department: str, fingerprint: str | None, output: Path | None
) -> None:
    """Sign GENESIS_PATH with this department's record key, after comparing the fingerprint.

    If the genesis continues a ledger, the command signs only for a department without a node, and
    keeps a copy beside the folder of keys. It signs no other continuation of that ledger.

    \b
    concordat consortium sign genesis.json --keys /var/lib/concordat/keys \\
        --department housing
    """
    file = _explained(parse_genesis_file, genesis_path.read_bytes(), str(genesis_path))
    names = [entry.department for entry in file.genesis.departments]
    if department not in names:
        near = get_close_matches(department, names, n=1)
        raise Failure(
            f"the genesis has no department {department}",
            f"Did you mean {near[0]}?" if near else f"It has: {', '.join(names)}.",
        )
    if file.predecessor is not None and file.genesis.departments[names.index(department)].nodes:
        raise Failure(
            f"{department} has a node, which may know more certified blocks than this file",
            f"Sign on the node's machine: `concordat-node recover-ledger {genesis_path.name}`. If "
            "the keys there are lost, add --recover.",
        )
    try:
        heard = fingerprint or click.prompt("the fingerprint, as you heard it by telephone")
    except click.Abort:
        raise Failure(
            "nothing was signed, because no fingerprint was given",
            "Give the one that you heard by telephone, also with --fingerprint.",
        ) from None
    if "".join(heard.split()) != "".join(file.fingerprint.split()):
        raise Failure(
            f"the fingerprint is {file.fingerprint}",
            "It is not the one you heard: ask who assembled it for the right file.",
        )
    console.print(bearing(len(file.genesis.voters), file.genesis.byzantine_voters))
    seed = read_key(keys / "record.key")
    try:
        signed = file.signed(department, Signer(seed))
    except LedgerError as error:
        raise Failure(str(error), "Is this the department's own folder of keys?") from None
    if file.predecessor is not None:
        signed = _keep(keys.resolve().with_name(f"{department}.successor.json"), signed)
    output = output or genesis_path.with_name(f"{department}.genesis.json")
    merged = _write_signed(output, [file, signed])
    console.print(f"{output}: signed by {department}; missing: {_missing(merged)}")
    if merged.predecessor is not None:
        _say_how_to_continue(output)
    elif merged.signatures_missing:
        console.print("next: send it to the person who assembled, for `consortium merge`")


@click.command()
@click.argument("parts", nargs=-1, required=True, type=ExistingFile)
@click.option(
    "-o",
    "--output",
    type=FilePath,
    default=Path("genesis.json"),
    show_default=True,
    help="File to write; signatures that it has stay.",
)
def merge(parts: tuple[Path, ...], output: Path) -> None:
    """Put signatures that founders made on copies of one genesis into one file."""
    files = [_explained(parse_genesis_file, path.read_bytes(), str(path)) for path in parts]
    merged = _write_signed(output, files)
    console.print(f"{output}: missing: {_missing(merged)}")
    if merged.predecessor is not None:
        _say_how_to_continue(output)
    elif not merged.signatures_missing:
        console.print("next: every department puts this file beside its node.toml")
    else:
        console.print("next: merge again once they have signed; no node starts with this file")


def _missing(file: GenesisFile) -> str:
    """Say whose signatures a genesis needs. For a continuation, enough of any departments do."""
    if not file.signatures_missing:
        return "nobody"
    if file.predecessor is not None:
        return f"{file.signatures_missing} more, of any other departments"
    return ", ".join(file.missing_founders())


def _say_how_to_continue(path: Path) -> None:
    console.print("next: send it to a department with a node, which runs")
    console.print(f"concordat-node recover-ledger {path.name}")


def _keep(path: Path, file: GenesisFile) -> GenesisFile:
    """Keep a signed continuation where `concordat-node recover-ledger` does. Signatures there stay.

    Returns what it wrote. Raises Failure if the department has signed another one.
    """
    if path.exists():
        kept = _explained(parse_genesis_file, path.read_bytes(), str(path))
        try:
            file = file.merged_with_stored(kept, str(path))
        except LedgerError as error:
            raise Failure(str(error), error.remedy) from None
    path.write_bytes(file.to_json())
    return file


def _write_signed(output: Path, files: Sequence[GenesisFile]) -> GenesisFile:
    """Write one genesis with the signatures of all these files, and of `output` if it exists.

    Returns what it wrote. Raises Failure if the files differ in more than signatures, or a
    signature is false.
    """
    if output.exists():
        files = [_explained(parse_genesis_file, output.read_bytes(), str(output)), *files]
    first = files[0]
    if any(file.genesis_bytes != first.genesis_bytes for file in files):
        fingerprints = sorted({file.fingerprint for file in files})
        raise Failure(
            f"these are different genesis files, by their fingerprints: {'; '.join(fingerprints)}",
            f"All founders sign the very same one. If {output} is an older one, choose another "
            "name with -o.",
        )
    try:
        merged = first.merged(files[1:])
    except LedgerError as error:
        raise Failure(str(error), error.remedy) from None
    output.write_bytes(merged.to_json())
    return merged


@click.command()
@click.argument("genesis_path", type=ExistingFile)
@JsonOption
def show(genesis_path: Path, as_json: bool) -> None:
    """Show a genesis: fingerprint, departments, voters, who has signed."""
    file = _explained(parse_genesis_file, genesis_path.read_bytes(), str(genesis_path))
    try:
        file.check_signatures()
    except LedgerError as error:
        raise Failure(str(error), error.remedy) from None
    values: dict[str, Any] = {
        "title": file.genesis.title,
        "ledger_id": file.ledger_id.hex(),
        "fingerprint": file.fingerprint,
        "departments": [entry.department for entry in file.genesis.departments],
        "voters": list(file.voting),
        "signed_by": [entry.department for entry in file.signatures],
        "missing": list(file.missing_founders()),
        "settings": {entry.name: entry.value for entry in file.genesis.settings},
        "signatures_needed": signatures_needed(
            len(file.genesis.voters), byzantine_voters=file.genesis.byzantine_voters
        ),
    }
    continued = file.genesis.continues
    if continued is not None:
        values["continues"] = continued.certificate.ledger_id.hex()
        values["from_height"] = file.genesis.height
        values["suspended"] = list(continued.suspended)
        values["signatures_missing"] = file.signatures_missing
    if as_json:
        emit_json(values)
    else:
        fields(str(genesis_path), values)
        _show_signatures(file.genesis)


@click.command()
@click.argument("enrolment_path", type=ExistingFile)
@JsonOption
def enrolment(enrolment_path: Path, as_json: bool) -> None:
    """Show an enrolment and check its signatures."""
    file = _explained(parse_enrolment_file, enrolment_path.read_bytes(), str(enrolment_path))
    try:
        file.check()
    except LedgerError as error:
        raise Failure(str(error), error.remedy) from None
    department = file.enrolment.department
    values = {
        "department": department.department,
        "title": department.title,
        "fingerprint": file.fingerprint,
        "nodes": [f"{node.node_id.hex()[:16]}… at {node.rpc_address}" for node in department.nodes],
        "record_keys": [entry.key.hex() for entry in department.record_keys],
        "recovery_key": department.recovery_key and department.recovery_key.hex(),
    }
    if as_json:
        emit_json(values)
    else:
        fields(str(enrolment_path), values)


def bearing(voters: int, byzantine_voters: int) -> str:
    """Say how many voters must sign a block, and how many may then be down or lie."""
    needed = signatures_needed(voters, byzantine_voters=byzantine_voters)
    return (
        f"{needed} of {voters} voters have to sign a block: {voters - needed} may be down, and "
        f"{_may_lie(voters, needed)} may lie without two certificates for one height"
    )


def _may_lie(voters: int, needed: int) -> int:
    """Return how many voters may lie without two certificates for one height."""
    return 2 * needed - voters - 1


def _show_signatures(genesis: Genesis) -> None:
    """Show how many signatures the genesis requires, beside the other possible choices."""
    voters, lying = len(genesis.voters), genesis.byzantine_voters
    chosen = signatures_needed(voters, byzantine_voters=lying)
    columns = ("signatures needed", "nodes that may be down", "voters that may lie", "")
    rows = [
        (
            f"{needed} of {voters}",
            voters - needed,
            _may_lie(voters, needed),
            "this genesis" if needed == chosen else "",
        )
        for needed in range(signatures_needed(voters, byzantine_voters=0), voters + 1)
    ]
    table("what certifies a block", columns, rows)
    if chosen == voters:
        enough = next(
            more for more in count(voters) if signatures_needed(more, byzantine_voters=lying) < more
        )
        console.print(
            "Every voter has to sign. While one is down, no receipt is certified and no data is "
            "handed over. If one is lost for good, the departments have to continue the ledger in "
            f"a new one. With {enough} voters, one may be lost."
        )


def _settings(pairs: tuple[str, ...]) -> list[Setting]:
    found = []
    for pair in pairs:
        name, _, value = pair.partition("=")
        if name not in SETTINGS or not (value.isascii() and value.isdigit()):
            raise Failure(
                f"--set {pair} is not setting=number", f"Settings are: {', '.join(SETTINGS)}"
            )
        found.append(Setting(name, int(value)))
    return found


def _explained(parse: Any, data: bytes, name: str) -> Any:
    try:
        return parse(data)
    except LedgerError as error:
        raise Failure(f"{name}: {error}", error.remedy) from None
