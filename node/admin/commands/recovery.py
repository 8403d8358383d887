"""`replace-identity` and `continue`: recover from lost keys or a lost quorum."""

from pathlib import Path

import click

from audit.sources.paths import ExistingFile
from ledger.genesis import GenesisFile
from node.admin.commands.options import ConfigOption, explained
from node.admin.commands.prompts import (
    print_admission_steps,
    print_recovery_key,
    print_revocation_steps,
    read_recovery_key,
)
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.credentials.identity import enrolment_path, is_hosted
from node.errors import ConfigInvalid


@click.command("replace-identity")
@ConfigOption
@click.option("--rpc-address", help="host:port for peers; as before unless given.")
@click.option(
    "--force", is_flag=True, help="Also if its key can still be used, or its keys are lost."
)
@click.option(
    "--new-recovery-key", is_flag=True, help="Also if the recovery key is lost or was stolen."
)
@explained
def replace_identity(
    config_path: Path, rpc_address: str | None, force: bool, new_recovery_key: bool
) -> None:
    """Replace a node whose disk is lost, or whose key must never be used again.

    Stop the node first. The command sets old keys and store aside, makes new keys, an empty store
    and an enrolment, and prints what another member has to propose. The secret that opens the vault
    stays. docs/guides/governance.md has every step.
    """
    from node.admin import replace_identity

    config = load_config(config_path)
    recovery = RecoveryKey.draw() if new_recovery_key else None
    was_hosted = is_hosted(config)
    done = replace_identity.replace_identity(
        config, rpc_address=rpc_address, force=force, recovery=recovery
    )
    for path in done.set_aside:
        click.echo(f"set aside:   {path}  (keep it: it may be evidence)")
    click.echo(f"enrolment:   {done.enrolment_path}")
    click.echo(f"fingerprint: {done.enrolment.fingerprint}")
    if recovery is not None:
        print_recovery_key(recovery, is_first=False)
        if load_config(config_path).node.backups_for == recovery.recipient:
            click.echo("             Backups are for it from now on")
            if not was_hosted:  # the host's key opened them
                before = config.node.backups_for
                click.echo("             If another key than the recovery key opened them, set")
                click.echo(f'             node.backups_for = "{before}"')
        else:
            click.echo(f'             Set node.backups_for = "{recovery.recipient}"')
    print_admission_steps(done.proposal, done.enrolment_path)
    print_revocation_steps(done.enrolment)


@click.command("continue")
@ConfigOption
@click.argument("files", nargs=-1, type=ExistingFile)
@click.option(
    "--suspend",
    "suspended",
    multiple=True,
    help="Without FILES: a department whose nodes are lost. Ballots resume it later.",
)
@click.option("--fingerprint", help="As you heard it by telephone; it asks if this is missing.")
@click.option("--recover", is_flag=True, help="Only sign, with the recovery key. Needs no node.")
@click.option("--from", "source", help="URL or copy of a member's ledger, if this node lacks it.")
@click.option("--token", help="An auditor's token for that URL, or @file.")
@explained
def continue_(
    config_path: Path,
    files: tuple[Path, ...],
    suspended: tuple[str, ...],
    fingerprint: str | None,
    recover: bool,
    source: str | None,
    token: str | None,
) -> None:
    """Go on in a new ledger after a majority of the voters was lost for good.

    Stop the node first. Without FILES the command makes the genesis of a ledger that continues this
    one, and signs it. At the other departments it signs FILES, or joins their signatures. Once more
    than half of the departments have signed, it moves the node to the new ledger. It says what to
    do next each time.

    \b
    concordat-node continue --suspend tourism --suspend transport
    concordat-node continue health.continuation.json
    concordat-node continue *.continuation.json
    """
    from node.admin import disaster_recovery

    if files:
        file = disaster_recovery.read_files(files)
    else:
        file = disaster_recovery.draft(load_config(config_path), suspended=suspended)
        fingerprint = file.fingerprint
    continued = file.genesis.continues
    assert continued is not None, "both ways lead to one"
    click.echo(f"continues:   the ledger from height {file.genesis.height}")
    click.echo(f"voters:      {', '.join(file.voting)}")
    click.echo(f"suspended:   {', '.join(continued.suspended) or 'nobody'}")
    if file.signatures_missing:
        _check_heard(file, fingerprint)
        if recover:
            name, file = disaster_recovery.sign_with_recovery_key(file, read_recovery_key())
            path = Path(f"{name}.continuation.json")
        else:
            config = load_config(config_path)
            name, file = config.node.department, disaster_recovery.sign(config, file)
            path = config.path(f"{name}.continuation.json")
        file = disaster_recovery.keep(path, file)
        click.echo(f"signed:      {path}  by {', '.join(s.department for s in file.signatures)}")
        click.echo(f"fingerprint: {file.fingerprint}")
    if file.signatures_missing:
        click.echo(f"missing:     {file.signatures_missing} more, of any other departments")
        click.echo("next:        send the file to the next one. It compares the fingerprint by")
        click.echo(f"             telephone, and runs: concordat-node continue {path.name}")
        return
    if not recover:
        config = load_config(config_path)
        set_aside = disaster_recovery.move(config, file, source=source, token=token)
        click.echo(f"moved:       this node goes on from height {file.genesis.height}: start it")
        for old in set_aside:
            click.echo(f"set aside:   {old}  (keep it: it is of the old ledger)")
        enrolled = disaster_recovery.enrol_again(config, file)
        if enrolled is not None:
            proposal, enrolment = enrolled
            path = enrolment_path(config.base, config.node.department)
            click.echo(f"enrolment:   {path}  for the new ledger")
            click.echo(f"fingerprint: {enrolment.fingerprint}")
            print_admission_steps(proposal, path)
            print_revocation_steps(enrolment)
            return
    click.echo("next:        enough have signed. Send the file to all. Each runs the same command")


def _check_heard(file: GenesisFile, heard: str | None) -> None:
    """Compare the fingerprint that a person heard with the file's. Raises ConfigInvalid."""
    heard = heard or click.prompt("the fingerprint, as you heard it by telephone", err=True)
    if "".join(heard.split()) != "".join(file.fingerprint.split()):
        raise ConfigInvalid(
            f"the fingerprint is {file.fingerprint}",
            remedy="It is not the one you heard: ask who made the file for the right one.",
        )
