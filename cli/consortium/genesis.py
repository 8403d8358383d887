"""`concordat consortium` commands that assemble, sign and pass on a genesis file.

No department shares a private key. Each creates its enrolment with `concordat-node init`. One
person assembles the enrolments into a genesis, and the founders compare its fingerprint by
telephone. Each then signs it on its own machine.
"""

import time
from collections.abc import Sequence
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import click

from audit.proofs.invitation import Invitation
from cli.client import connect, node_options
from cli.consortium.offline_signer import LocalRecordKey, become_key_owner
from cli.files import open_output_file
from cli.output import (
    CommandError,
    ExitCode,
    Output,
    console,
    format_option,
    output_options,
    print_fields,
)
from cli.proof_files import check_path_is_free, write_new_file
from cli.trust_anchor import confirm_source
from common.bounded_files import read_file
from common.click_types import ExistingFile, translation_option
from common.file_limits import GENESIS_FILE
from common.founding import (
    assemble_genesis,
    check_before_signing,
    check_nodes,
    check_voters,
    describe_fault_tolerance,
    matches_fingerprint,
    print_genesis,
    resident_number_options,
    settings_option,
    voters_option,
)
from common.number_declaration import declaration_to_json
from common.paths import path_exists
from contracts.text_formatting import format_count
from ledger.checkpoints import signatures_needed
from ledger.errors import LedgerError
from ledger.genesis import (
    EnrolledDepartment,
    GenesisFile,
    ResidentNumber,
    Setting,
    parse_enrolment_file,
    parse_genesis_file,
)
from ledger.translations import Translations

FilePath = click.Path(path_type=Path, dir_okay=False)


@click.command()
@click.argument("enrolments", nargs=-1, required=True, type=ExistingFile)
@click.option("--title", required=True, help="The consortium's name.")
@translation_option
@click.option(
    "-o",
    "--output",
    "output_path",
    type=FilePath,
    default=Path("genesis.json"),
    show_default=True,
    help="File to create; it must not exist.",
)
@voters_option
@settings_option
@resident_number_options
@format_option
def assemble(
    enrolments: tuple[Path, ...],
    title: str,
    translations: Translations,
    output_path: Path,
    voters: tuple[str, ...],
    settings: tuple[Setting, ...],
    resident_number: ResidentNumber | None,
    output: Output,
) -> None:
    """Create an unsigned genesis from the departments' ENROLMENTS.

    \b
    concordat consortium assemble *.enrolment.json --title "Our city" \\
        --resident-number "ID number" --number-pattern '[0-9]{9}' \\
        --voter housing --voter health --voter transport
    """
    if path_exists(output_path):
        raise CommandError(
            f"{output_path} already exists", "Remove it, or choose another name with -o."
        )
    departments: list[EnrolledDepartment] = []
    for path in enrolments:
        file = _parse_file(parse_enrolment_file, read_file(path, GENESIS_FILE), str(path))
        try:
            file.check()
        except LedgerError as error:
            raise CommandError(f"{path}: {error}", error.remedy) from None
        name = file.enrolment.department.department
        if any(entry.department == name for entry in departments):
            raise CommandError(
                f"{path}: {name} was given twice", "Pass one enrolment per department."
            )
        departments.append(file.enrolment.department)
    check_voters(voters, [entry.department for entry in departments])
    try:
        file = assemble_genesis(
            departments,
            title=title,
            translations=translations,
            created_ms=time.time_ns() // 1_000_000,
            voters=voters,
            settings=settings,
            resident_number=resident_number,
        )
    except LedgerError as error:
        raise CommandError(str(error), error.remedy) from None
    write_new_file(output_path, file.to_json(), is_public=True)
    output.result(_summarize_file(output_path, file), lambda: _print_assembled(output_path, file))


def _print_assembled(output_path: Path, file: GenesisFile) -> None:
    genesis = file.genesis
    console.print(
        f"{output_path}: {format_count(len(genesis.departments), 'department')}, "
        f"{format_count(len(genesis.voters), 'voter')}"
    )
    print_genesis(genesis)
    console.print(f"fingerprint: {file.fingerprint}")
    console.print(
        f"next: send {output_path} to every founder, who compares the fingerprint by telephone"
    )
    console.print("and runs `concordat consortium sign`")


@click.command()
@click.argument("genesis_path", type=ExistingFile)
@click.option(
    "--keys",
    type=click.Path(path_type=Path, file_okay=False),
    required=True,
    help="The key directory created by `concordat-node init`.",
)
@click.option("--department", required=True, help="Short name of the department.")
@click.option(
    "--fingerprint",
    help="The fingerprint that you received by telephone. Prompted for if omitted.",
)
@click.option(
    "-o",
    "--output",
    "output_path",
    type=FilePath,
    help="Default: DEPARTMENT.genesis.json next to it or, if the keys' owner cannot write there, "
    "next to the key directory.",
)
@format_option
def sign(
    genesis_path: Path,
    keys: Path,
    department: str,
    fingerprint: str | None,
    output_path: Path | None,
    output: Output,
) -> None:
    """Check a genesis file's fingerprint, and sign the file.

    The signature is made with this department's record key. For a successor ledger, only a
    department without a node can sign with this command. It stores a copy next to the key
    directory, and refuses to sign any other successor of the same ledger.

    \b
    concordat consortium sign genesis.json --keys /var/lib/concordat/keys \\
        --department housing
    """
    file = _parse_file(parse_genesis_file, read_file(genesis_path, GENESIS_FILE), str(genesis_path))
    names = [entry.department for entry in file.genesis.departments]
    if department not in names:
        suggestions = get_close_matches(department, names, n=1)
        raise CommandError(
            f"the genesis has no department {department}",
            f"Did you mean {suggestions[0]}?"
            if suggestions
            else f"Its departments: {', '.join(names)}.",
        )
    if file.predecessor is not None and file.genesis.departments[names.index(department)].nodes:
        raise CommandError(
            f"{department} has a node, which may know more certified blocks than this file",
            f"Sign on the node's machine: `concordat-node recover-ledger {genesis_path.name}`. If "
            "the keys there are lost, add --recover.",
        )
    try:
        check_nodes(file.genesis)
    except LedgerError as error:
        raise CommandError(str(error), error.remedy, exit_code=ExitCode.FINDING) from None
    with output.previewing():
        print_genesis(file.genesis)
    _confirm_fingerprint(file, fingerprint)
    output.note(describe_fault_tolerance(len(file.genesis.voters), file.genesis.byzantine_voters))
    default_path = genesis_path.with_name(f"{department}.genesis.json")
    keys, output_path = become_key_owner(keys, output_path, default_path)
    signer = LocalRecordKey(keys)
    if file.predecessor is None:
        _check_own_entry(file, keys.resolve().with_name(f"{department}.enrolment.json"))
    try:
        signed = file.signed(department, signer)
    except LedgerError as error:
        raise CommandError(str(error), "Is this the department's own key directory?") from None
    if file.predecessor is not None:
        signed = _store_successor(keys.resolve().with_name(f"{department}.successor.json"), signed)
    merged = _write_signed(output_path, [file, signed])
    message = (
        f"{output_path}: signed by {department}; missing: {_describe_missing_signatures(merged)}"
    )
    output.result(_summarize_file(output_path, merged), lambda: console.print(message))
    if merged.predecessor is not None:
        _print_recovery_hint(output_path, output)
    elif merged.signatures_missing:
        output.note("next: send it to the person who assembled it, for `consortium merge`")


def _confirm_fingerprint(file: GenesisFile, fingerprint: str | None) -> None:
    try:
        expected = fingerprint or click.prompt("Fingerprint received by telephone", err=True)
    except click.Abort:
        raise CommandError(
            "nothing was signed, because no fingerprint was given",
            "Enter the fingerprint that you received by telephone, or pass --fingerprint.",
        ) from None
    if not matches_fingerprint(expected, file):
        raise CommandError(
            f"the fingerprint is {file.fingerprint}",
            "It does not match yours. Ask the person who assembled the genesis for the right file.",
            exit_code=ExitCode.FINDING,
        )


def _check_own_entry(file: GenesisFile, enrolment_path: Path) -> None:
    if not path_exists(enrolment_path):
        raise CommandError(
            f"{enrolment_path} does not exist, so the genesis cannot be compared with it",
            "Pass the department's own key directory, and keep its enrolment file next to it.",
        )
    try:
        own = parse_enrolment_file(read_file(enrolment_path, GENESIS_FILE)).enrolment.department
        check_before_signing(file, own, now_ms=time.time_ns() // 1_000_000)
    except LedgerError as error:
        raise CommandError(str(error), error.remedy, exit_code=ExitCode.FINDING) from None


@click.command()
@click.argument("parts", nargs=-1, required=True, type=ExistingFile)
@click.option(
    "-o",
    "--output",
    "output_path",
    type=FilePath,
    default=Path("genesis.json"),
    show_default=True,
    help="File to write. Its existing signatures are preserved.",
)
@format_option
def merge(parts: tuple[Path, ...], output_path: Path, output: Output) -> None:
    """Merge the founders' signed copies of a genesis into one file."""
    files = [
        _parse_file(parse_genesis_file, read_file(path, GENESIS_FILE), str(path)) for path in parts
    ]
    merged = _write_signed(output_path, files)
    message = f"{output_path}: missing: {_describe_missing_signatures(merged)}"
    output.result(_summarize_file(output_path, merged), lambda: console.print(message))
    if merged.predecessor is not None:
        _print_recovery_hint(output_path, output)
    elif not merged.signatures_missing:
        output.note("next: every department puts this file next to its node.toml")
    else:
        output.note("next: merge again once they have signed; until then no node can start")


def _describe_missing_signatures(file: GenesisFile) -> str:
    """Describe the missing signatures. A successor needs a quorum, not specific departments."""
    if not file.signatures_missing:
        return "nobody"
    if file.predecessor is not None:
        return f"{file.signatures_missing} more, from any other departments"
    return ", ".join(file.missing_founders())


def _summarize_file(path: Path, file: GenesisFile) -> dict[str, Any]:
    return {
        "file": path,
        "fingerprint": file.fingerprint,
        "signatures_missing": file.signatures_missing,
    }


def _print_recovery_hint(path: Path, output: Output) -> None:
    output.note("next: send it to a department with a node, which runs")
    output.note(f"concordat-node recover-ledger {path.name}")


def _store_successor(path: Path, file: GenesisFile) -> GenesisFile:
    """Store a signed successor genesis where `concordat-node recover-ledger` also stores it.

    Returns:
        The genesis as written, including any signatures already stored.

    Raises:
        CommandError: The department has already signed a different successor.
    """
    if path_exists(path):
        stored = _parse_file(parse_genesis_file, read_file(path, GENESIS_FILE), str(path))
        try:
            file = file.merged_with_stored(stored, str(path))
        except LedgerError as error:
            raise CommandError(str(error), error.remedy) from None
    with open_output_file(path, is_public=True) as destination:
        destination.write(file.to_json())
    return file


def _write_signed(output_path: Path, files: Sequence[GenesisFile]) -> GenesisFile:
    """Merge the signatures of `files` into `output_path` and return the genesis as written.

    Raises:
        CommandError: The files differ in more than their signatures, or a signature is invalid.
    """
    if path_exists(output_path):
        files = [
            _parse_file(parse_genesis_file, read_file(output_path, GENESIS_FILE), str(output_path)),
            *files,
        ]
    first = files[0]
    if any(file.genesis_bytes != first.genesis_bytes for file in files):
        fingerprints = sorted({file.fingerprint for file in files})
        raise CommandError(
            f"these are different genesis files, with the fingerprints {'; '.join(fingerprints)}",
            f"All founders must sign the same genesis. If {output_path} is an older one, choose "
            "another name with -o.",
        )
    try:
        merged = first.merged(files[1:])
    except LedgerError as error:
        raise CommandError(str(error), error.remedy) from None
    with open_output_file(output_path, is_public=True) as destination:
        destination.write(merged.to_json())
    return merged


@click.command()
@click.argument("genesis_path", type=ExistingFile)
@output_options
def show(genesis_path: Path, output: Output) -> None:
    """Show a genesis file's fingerprint, members and signers."""
    file = _parse_file(parse_genesis_file, read_file(genesis_path, GENESIS_FILE), str(genesis_path))
    try:
        file.check_signatures()
    except LedgerError as error:
        raise CommandError(str(error), error.remedy, exit_code=ExitCode.FINDING) from None
    values: dict[str, Any] = {
        "title": file.genesis.title,
        "translations": dict(file.genesis.translations),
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
    predecessor = file.genesis.continues
    if predecessor is not None:
        values["continues"] = predecessor.certificate.ledger_id.hex()
        values["from_height"] = file.genesis.height
        values["suspended"] = list(predecessor.suspended)
        values["signatures_missing"] = file.signatures_missing

    def print_text() -> None:
        print_fields(str(genesis_path), values)
        print_genesis(file.genesis)

    declaration = None
    if (number := file.genesis.resident_number) is not None:
        declaration = declaration_to_json(number)
    output.result(values | {"resident_number": declaration}, print_text)


@click.command()
@click.argument("enrolment_path", type=ExistingFile)
@output_options
def enrolment(enrolment_path: Path, output: Output) -> None:
    """Show an enrolment and check its signatures."""
    file = _parse_file(
        parse_enrolment_file, read_file(enrolment_path, GENESIS_FILE), str(enrolment_path)
    )
    try:
        file.check()
    except LedgerError as error:
        raise CommandError(str(error), error.remedy, exit_code=ExitCode.FINDING) from None
    department = file.enrolment.department
    values = {
        "department": department.department,
        "title": department.title,
        "translations": dict(department.translations),
        "fingerprint": file.fingerprint,
        "nodes": [f"{node.node_id.hex()[:16]}… at {node.rpc_address}" for node in department.nodes],
        "record_keys": [entry.key.hex() for entry in department.record_keys],
        "recovery_key": department.recovery_key and department.recovery_key.hex(),
    }
    output.result(values, lambda: print_fields(str(enrolment_path), values))


@click.command()
@click.option(
    "-o",
    "--output",
    "output_path",
    type=FilePath,
    default=Path("invitation.json"),
    show_default=True,
    help="File to create; it must not exist.",
)
@node_options
@format_option
def invite(url: str, token: str | None, output_path: Path, output: Output) -> None:
    """Write an invitation for a new department or node.

    It contains this ledger's genesis and a trust anchor, for `concordat-node init --join`. It is
    not secret, and the members still vote on the enrolment that comes back.
    """
    check_path_is_free(output_path)
    client = connect(url, token)
    genesis = parse_genesis_file(client.request("GET", "/verify/genesis.json").content)
    invitation = Invitation(genesis, client.request("GET", "/verify/voters.json").content)
    confirm_source(url, genesis, invitation.voters)
    write_new_file(output_path, invitation.to_json(), is_public=True)
    values = {"file": output_path, "fingerprint": invitation.fingerprint}
    output.result(values, lambda: print_fields("invitation", values))
    output.note(
        "next: send it to the new node's operator, and compare this fingerprint by telephone"
    )


def _parse_file(parse: Any, data: bytes, name: str) -> Any:
    """Call `parse`, converting a `LedgerError` to a `CommandError` that includes the file name."""
    try:
        return parse(data)
    except LedgerError as error:
        raise CommandError(f"{name}: {error}", error.remedy) from None
