"""`found`: create a node, and found a consortium with the other founders over the network."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from common.click_types import parse_translations
from common.founding import (
    assemble_genesis,
    check_before_signing,
    check_voters,
    matches_fingerprint,
    print_genesis,
    resident_number_options,
    settings_option,
    voters_option,
)
from common.paths import path_exists
from common.terminal import get_width, wrap
from contracts.calendars import DAY_MS
from ledger.genesis import EnrolledDepartment, EnrolmentFile, GenesisFile, ResidentNumber, Setting
from ledger.translations import Translations
from node.admin.commands.enrolment import new_node_options
from node.admin.commands.options import handle_errors
from node.admin.commands.prompts import print_recovery_key
from node.admin.commands.tokens import TOKEN_DAYS
from node.admin.init import check_host_port, check_names, init_node, load_founder_enrolment
from node.admin.output import is_json, report
from node.admin.recovery_key import RecoveryKey
from node.config import Config
from node.errors import Unavailable
from node.ownership import become_owner, load_config_as_owner
from node.replication.credentials.identity import load_genesis
from node.replication.credentials.pkcs11 import select_token
from node.system.files import make_directory
from node.system.trusted_time import system_time_ms
from node.web.tokens import TokenStore

if TYPE_CHECKING:
    from node.admin.founding.coordinator import Coordinator


@click.command()
@new_node_options
@click.option("--coordinator", metavar="HOST:PORT", help="The coordinator's --rpc-address.")
@click.option("--consortium", metavar="TITLE", help="Be the coordinator of this consortium.")
@click.option(
    "--consortium-translation",
    "consortium_translations",
    multiple=True,
    metavar="TAG=TITLE",
    callback=parse_translations,
    help="The consortium's title in another language; repeatable.",
)
@click.option(
    "--founder", "others", multiple=True, help="Short name of another founder; repeatable."
)
@voters_option
@settings_option
@resident_number_options
@handle_errors
def found(
    directory: Path,
    coordinator: str | None,
    consortium: str | None,
    consortium_translations: Translations,
    others: tuple[str, ...],
    voters: tuple[str, ...],
    settings: tuple[Setting, ...],
    resident_number: ResidentNumber | None,
    **node: Any,
) -> None:
    """Create a node, and found a consortium with others.

    One founder is the coordinator, and passes --consortium and the options that follow it below.
    The others pass --coordinator. All of them then compare a fingerprint on one telephone call.
    The command ends with a node in DIRECTORY that is ready to start, and a steward's token. If it
    is interrupted, run it again.

    \b
    concordat-node found /var/lib/concordat --department housing \\
        --title "Housing Bureau" --rpc-address housing.example:7400 \\
        --consortium "Our city" --founder health --founder tourism \\
        --resident-number "ID number" --number-pattern '[0-9]{9}'
    concordat-node found /var/lib/concordat --department health \\
        --title "Health Commission" --rpc-address health.example:7400 \\
        --coordinator housing.example:7400
    """
    from node.admin.founding.coordinator import Coordinator
    from node.admin.founding.founder import load_proposal

    has_coordinator_options = (
        consortium or consortium_translations or others or voters or settings or resident_number
    )
    if coordinator and not has_coordinator_options:
        check_host_port("--coordinator", coordinator)
    elif consortium and set(others) - {node["department"]} and not coordinator:
        for name in others:
            check_names(department=name, title=consortium)
        check_voters(voters, (node["department"], *others))
    else:
        raise click.UsageError(
            "The coordinator passes --consortium, a --founder for each other department, and any "
            "--resident-number, --voter or --set. Every other founder passes --coordinator instead."
        )
    config, enrolment = _prepare_node(directory, **node)

    def assemble(departments: Sequence[EnrolledDepartment]) -> GenesisFile:
        assemble_at = partial(
            assemble_genesis,
            departments,
            title=str(consortium),
            translations=consortium_translations,
            voters=voters,
            settings=settings,
            resident_number=resident_number,
        )
        if earlier := load_proposal(config):  # after a restart, keep the fingerprint
            repeated = assemble_at(created_ms=earlier.genesis.created_ms)
            if repeated.ledger_id == earlier.ledger_id:
                return repeated
        return assemble_at(created_ms=system_time_ms())

    own = enrolment.enrolment.department
    role = coordinator or Coordinator(own, others, assemble=assemble, notify=_notify)
    _finish_node(config, _run_ceremony(config, enrolment, role))


def _prepare_node(
    directory: Path, *, pkcs11: str | None, **options: Any
) -> tuple[Config, EnrolmentFile]:
    """Become the node's user, and create the node unless an earlier run has done so."""
    _, directory = become_owner(directory / "node.toml", directory)
    directory = directory.resolve()
    path = directory / "node.toml"
    make_directory(directory)
    token = select_token(pkcs11)
    if path_exists(path):
        enrolment = load_founder_enrolment(directory, token=token, **options)
        _notify(f"using the keys in {directory}, and the recovery key that was shown with them")
    else:
        recovery = RecoveryKey.generate()
        enrolment = init_node(
            directory,
            recovery=recovery,
            show_recovery_key=lambda: _show_recovery_key(recovery),
            token=token,
            resume=True,
            **options,
        )
    return load_config_as_owner(path), enrolment


def _show_recovery_key(recovery: RecoveryKey) -> None:
    if is_json():  # the command may be killed long before it prints its result
        click.echo(f"recovery key: {recovery.format_for_paper()}")
    print_recovery_key(recovery, is_first=True)
    click.echo("             Discard any key that an earlier attempt showed")


def _run_ceremony(
    config: Config, enrolment: EnrolmentFile, coordinator: Coordinator | str
) -> dict[str, str | None]:
    """Obtain the signed genesis, and return the results of `Founder.test_connections`, if any."""
    from anyio.from_thread import start_blocking_portal

    from node.admin.founding.founder import CeremonyFailed, Founder

    path = config.path(config.node.genesis)
    try:
        with start_blocking_portal() as portal:
            founder = Founder(config, enrolment, coordinator, portal=portal, notify=_notify)
            if path_exists(path):
                genesis = load_genesis(path)
                own = enrolment.enrolment.department
                check_before_signing(genesis, own, now_ms=system_time_ms())
                with suppress(Unavailable), founder.listen():  # the node may be running by now
                    founder.finish(genesis)
                return {}
            with founder.listen():
                genesis = founder.enrol()
                with founder.staying_enrolled():
                    _confirm(genesis)
                connections = founder.test_connections(genesis)
                founder.finish(founder.sign(genesis))
                return connections
    except KeyboardInterrupt, click.Abort:
        raise CeremonyFailed("the ceremony was interrupted") from None


def _confirm(genesis: GenesisFile) -> None:
    print_genesis(genesis.genesis)
    names = ", ".join(entry.department for entry in genesis.genesis.departments)
    click.echo(f"fingerprint:\n    {genesis.fingerprint}")
    _notify(f"Hold one telephone call with all founders: {names}.")
    _notify("Nobody signs until each of them has read out this same fingerprint.")
    _notify("Stay on the call until every founder's command has succeeded.")
    prompt = "To sign, enter the fingerprint that you heard"
    while not matches_fingerprint(click.prompt(prompt, err=True), genesis):
        _notify("That does not match. Unless you mistyped it, tell everybody to press Ctrl-C.")


def _finish_node(config: Config, connections: dict[str, str | None]) -> None:
    """Print the result with a steward's token, and fail if the node is not ready to start."""
    from node.admin.server.setup import validate_setup

    path = config.path(config.node.genesis)
    fingerprint = load_genesis(path).fingerprint
    report(f"founded:     {path} is signed by all founders", genesis=path)
    report(
        f"fingerprint:\n    {fingerprint}", fingerprint=fingerprint, connection_errors=connections
    )
    if not connections:
        click.echo("connections: not tested. Once the nodes run, use `concordat-node doctor`")
    for name, error in connections.items():
        click.echo(f"connection to {name}: {error or 'ok'}")
    tokens = config.path(config.node.tokens)
    if path_exists(tokens):
        click.echo("for another token: concordat-node token add NAME --role steward")
    else:
        expires_at_ms = system_time_ms() + TOKEN_DAYS * DAY_MS
        secret = TokenStore(tokens).add(name="steward", role="steward", expires_at_ms=expires_at_ms)
        report(f"steward's token: {secret}", token=secret)
        click.echo(f"             It is shown only once, and is valid for {TOKEN_DAYS} days")
    validate_setup(config)
    if unreachable := [name for name, error in connections.items() if error]:
        raise Unavailable(
            f"the consortium is founded, but this machine cannot reach {', '.join(unreachable)}",
            remedy=(
                "Open the port in the firewalls. If an address is wrong, its owner sets "
                "rpc.address in node.toml. Then start the nodes, and run `concordat-node doctor`."
            ),
        )
    click.echo("next:        start the node, for example with `systemctl start concordat`")


def _notify(line: str) -> None:
    click.echo("\n".join(wrap(line, get_width())), err=True)
