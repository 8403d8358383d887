"""Prompts and follow-up instructions that several commands share."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING

import click

from common.bidi import escape_for_terminal
from common.bounded_files import FileTooLarge
from common.file_limits import SECRET_FILE
from ledger.genesis import EnrolmentFile
from node.admin.output import report
from node.admin.recovery_key import RecoveryKey
from node.config import Config
from node.replication.credentials.identity import find_pkcs11_token

if TYPE_CHECKING:
    from node.admin.ledger_copy import CopyOutcome


def read_recovery_key() -> RecoveryKey:
    """Read the recovery key from standard input, without echoing it. Raises ConfigInvalid."""
    if sys.stdin.isatty():
        return RecoveryKey.parse(click.prompt("recovery key", hide_input=True, err=True))
    # An earlier prompt may have read ahead, so this must use the same text stream.
    text = sys.stdin.read(SECRET_FILE.bytes_max + 1)
    if len(text) > SECRET_FILE.bytes_max:
        raise FileTooLarge(sys.stdin.buffer, SECRET_FILE)
    return RecoveryKey.parse(text.removeprefix("\ufeff"))


def print_recovery_key(recovery: RecoveryKey, *, is_first: bool) -> None:
    """Print a new recovery key. Unless it is the department's first, warn to keep the old one."""
    report(f"recovery key: {recovery.format_for_paper()}", recovery_key=recovery.format_for_paper())
    click.echo("             Write it down and keep it in a safe: it is shown only once")
    if not is_first:
        click.echo("             It replaces any earlier recovery key of the department, which is")
        click.echo("             still needed to decrypt older backups. If the department has")
        click.echo("             other nodes, enter the new key there: concordat-node backup-key")


def print_admission_steps(proposal: str, path: Path) -> None:
    """Print how another member proposes to admit the enrolment file at `path`."""
    report(proposal=proposal)
    click.echo(f"next:        send {path.name} to another member, whose delegate proposes it:")
    click.echo(f"             concordat consortium propose {proposal} --reason …")
    if proposal.startswith("replace-node") and "--votes" not in proposal:
        click.echo("             Add --votes if `concordat consortium status` shows that the old")
        click.echo("             node is a voter")


def print_revocation_steps(file: EnrolmentFile) -> None:
    """Print how to revoke the old record key once the new node is admitted."""
    (new,) = file.enrolment.department.record_keys
    click.echo("then:        start this node. Once it is admitted, your delegate revokes the old")
    click.echo("             record key: `concordat consortium status` lists both keys.")
    click.echo(f"             Keep {new.key.hex()[:16]}, which is the new one")


def print_ledger_copy(outcome: CopyOutcome) -> None:
    """Print what a command did with the ledger copy."""
    report(
        f"ledger copy: {escape_for_terminal(outcome.text)}",
        ledger_copy={"status": outcome.status, "height": outcome.height, "detail": outcome.text},
    )
    if outcome.status == "unused":
        click.echo("             The node replays the ledger instead, to rebuild what it lacks.")
        click.echo("             That can take hours")


def print_key_storage(config: Config) -> None:
    """Print where a node's new record and checkpoint keys are stored."""
    keys = config.path(config.node.keys)
    token = find_pkcs11_token(keys)
    location = f"files in {keys}" if token is None else f"the token {token.token}"
    click.echo(f"new keys:    in {location}")
