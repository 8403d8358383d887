"""Prompts and follow-up instructions that several commands share."""

import sys
from pathlib import Path

import click

from ledger.genesis import EnrolmentFile
from node.admin.recovery_key import RecoveryKey


def read_recovery_key() -> RecoveryKey:
    """Ask for the recovery key, or read it from standard input. Raises ConfigInvalid."""
    if sys.stdin.isatty():
        return RecoveryKey.read(click.prompt("recovery key", err=True))
    return RecoveryKey.read(sys.stdin.read())


def print_recovery_key(recovery: RecoveryKey, *, is_first: bool) -> None:
    click.echo(f"recovery key: {recovery.for_paper()}")
    click.echo("             Put it on paper and into a safe: it is shown only now")
    if not is_first:
        click.echo("             If the department has an earlier one, this replaces it. That one")
        click.echo("             still opens older backups")


def print_admission_steps(proposal: str, path: Path) -> None:
    click.echo(f"next:        send {path.name} to another member, whose delegate proposes it:")
    click.echo(f"             concordat consortium propose {proposal} --reason …")
    if proposal.startswith("replace-node") and "--votes" not in proposal:
        click.echo("             Add --votes if `concordat consortium status` shows that the old")
        click.echo("             node votes")


def print_revocation_steps(enrolment: EnrolmentFile) -> None:
    (new,) = enrolment.enrolment.department.record_keys
    click.echo("then:        start this node. Once it is admitted, your delegate revokes the old")
    click.echo("             record key: `concordat consortium status` lists both, and")
    click.echo(f"             {new.key.hex()[:16]} is new, so keep it")
