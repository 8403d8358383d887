"""`concordat-node`: the operator's tool on the node's own machine.

The server, its databases and its web framework take most of a second to load. So only the commands
that need them load them.

Exit codes: 0 done · 1 something is wrong and the text says what to do · 2 wrong usage.
"""

import asyncio
import contextlib
import gc
import json
import os
import resource
import shutil
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import asdict
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import click

from audit.sources.paths import ExistingFile
from contracts.consortium import genesis_state
from contracts.refusals import visible
from ledger.checkpoints import origin
from ledger.errors import LedgerError
from ledger.genesis import EnrolmentFile, GenesisFile, parse_enrolment_file
from ledger.notes import ED25519_TYPE, verifier_key
from ledger.signatures import Signer
from node.config import Config, load_config, load_guest
from node.errors import ConfigInvalid, StoreInUse
from node.http.tokens import ROLES, Tokens
from node.operator.recovery import RecoveryKey
from node.operator.setup import enrol_without_node, init_node, key_fingerprints, make_guest
from node.replica.errors import NodeError
from node.shell import logs
from node.shell.files import unavailable, write_whole
from node.shell.identity import (
    draw_record_key,
    enrolment_path,
    is_hosted,
    load_genesis,
    load_identity,
    read_secret,
    signed_record_key,
    use_record_key,
)

if TYPE_CHECKING:
    from node.operator.backup import Backup

DAY_MS = 86_400_000

INSTALLED = Path("/var/lib/concordat/node.toml")
"""The configuration of the node that this machine runs as a service."""


def _config_here() -> Path:
    """Return the configuration in this folder, or else that of the machine's node."""
    here = Path("node.toml")
    is_here = os.path.exists(here)  # False also in a folder that this user may not enter
    return INSTALLED if INSTALLED.parent.is_dir() and not is_here else here


ConfigOption = click.option(
    "--config",
    "config_path",
    type=click.Path(path_type=Path, dir_okay=False),
    default=_config_here,
    show_default=f"node.toml in this folder, or else {INSTALLED}",
    help="The node's configuration file.",
)


def explained(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command: on an error, print a line for a person and exit with code 1."""

    @wraps(command)
    def run(*arguments: Any, **options: Any) -> Any:
        try:
            return command(*arguments, **options)
        except (NodeError, LedgerError) as error:
            _fail(error, error.remedy)
        except BrokenPipeError:
            raise
        except OSError as error:
            known = unavailable(error)
            _fail(known, known.remedy)

    return run


def _fail(error: Exception, remedy: str) -> NoReturn:
    _say(error, remedy)
    sys.exit(1)


def _say(error: Exception, remedy: str) -> None:
    text = f"error: {error}\n  what to do: {remedy}"
    click.echo(visible(text, kept="\n\t"), err=True)


@click.group()
@click.version_option(package_name="concordat-ledger")
def main() -> None:
    """Set up and run this department's Concordat node."""
    if not __debug__:
        click.echo("error: python -O strips the checks that a node relies on", err=True)
        sys.exit(1)
    os.umask(0o077)  # also for what libraries write
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # memory has keys and people's data


@main.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
)
@click.option("--title", required=True, help="Full name of the department.")
@click.option("--rpc-address", required=True, help="host:port under which peers reach this node.")
@click.option(
    "--rpc-listen",
    help="host:port where this node listens for peers; default: the port of --rpc-address, on "
    "all networks, or on loopback alone if that is its host.",
)
@click.option("--http-listen", default="127.0.0.1:8400", show_default=True, help="For apps.")
@click.option(
    "--join",
    "genesis_path",
    type=ExistingFile,
    help="Genesis file of the ledger to join; without it the node is a founder's.",
)
@explained
def init(
    folder: Path,
    department: str,
    title: str,
    rpc_address: str,
    rpc_listen: str | None,
    http_listen: str,
    genesis_path: Path | None,
) -> None:
    """Make keys, a configuration and the enrolment file in FOLDER.

    \b
    concordat-node init /var/lib/concordat --department housing \\
        --title "Housing Bureau" --rpc-address housing.example:7400
    concordat-node init /var/lib/concordat --join genesis.json \\
        --department fisheries --title "Fisheries" \\
        --rpc-address fisheries.example:7400
    """
    genesis = None if genesis_path is None else load_genesis(genesis_path)
    recovery = RecoveryKey.draw()
    enrolment = init_node(
        folder,
        department=department,
        title=title,
        rpc_address=rpc_address,
        rpc_listen=rpc_listen,
        http_listen=http_listen,
        join=genesis,
        recovery=recovery,
    )
    path = enrolment_path(folder, department)
    click.echo(f"keys:        {folder / 'keys'}  (never copy them, never back them up)")
    click.echo(f"enrolment:   {path}")
    click.echo(f"fingerprint: {enrolment.fingerprint}")
    _show_once(recovery, is_first=genesis is None)
    if genesis is None:
        click.echo(f"next:        send {path.name} to the person who assembles the genesis")
    elif any(entry.department == department for entry in genesis.genesis.departments):
        from node.operator.renewal import proposal_for

        config, view = load_config(folder / "node.toml"), genesis_state(genesis.genesis)
        proposal = proposal_for(config, view, None)
        _say_how_to_admit(proposal, path)
        if proposal.startswith("replace-node"):
            click.echo(f"             or, beside the present one: propose admit-node {path.name}")
    else:
        _say_how_to_admit(f"admit-department {path.name}", path)


@main.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option(
    "--department", required=True, help="Short name: lower-case letters, digits, hyphens."
)
@click.option("--title", required=True, help="Full name of the department.")
@click.option(
    "--join",
    "genesis_path",
    type=ExistingFile,
    required=True,
    help="Genesis file of the ledger to join.",
)
@click.option("--recover", is_flag=True, help="It is a member, and its key is lost or stolen.")
@explained
def enrol(folder: Path, department: str, title: str, genesis_path: Path, recover: bool) -> None:
    """Enrol a department that runs no node, because another one will host it.

    FOLDER gets the record key with which the department votes. Its host never has that key. With
    --recover the command asks for the recovery key, and also writes record-key.json. Another member
    hands that in with `concordat consortium recover-key`. The new key replaces all others of the
    department, also its host's.

    \b
    concordat-node enrol transport-keys --join genesis.json \\
        --department transport --title "Transport Bureau"
    """
    genesis = load_genesis(genesis_path)
    recovery = _typed_key() if recover else RecoveryKey.draw()
    enrolment = enrol_without_node(
        folder, department=department, title=title, join=genesis, recovery=recovery
    )
    path = enrolment_path(folder, department)
    click.echo(f"keys:        {folder / 'keys'}  (for the option --keys of `concordat consortium`)")
    click.echo(f"enrolment:   {path}")
    click.echo(f"fingerprint: {enrolment.fingerprint}")
    if recover:
        content = signed_record_key(
            Signer(read_secret(folder / "keys" / "record.key")),
            ledger_id=genesis.ledger_id,
            department=department,
            holder="the department",
            recovery=recovery.signer,
        )
        _write_record_key(folder / "record-key.json", content)
        click.echo(f"then:        its host runs `record-key new --guest {department}`, and")
        click.echo("             the department adds that key")
        return
    _show_once(recovery, is_first=False)
    _say_how_to_admit(f"admit-department {path.name}", path)
    click.echo("             and to the host, for `concordat-node host`")


@main.command()
@click.argument("enrolment", type=ExistingFile)
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@ConfigOption
@explained
def host(enrolment: Path, folder: Path, config_path: Path) -> None:
    """Make the FOLDER of a department that this node will host.

    ENROLMENT is the file that the department made with `concordat-node enrol`. The folder gets
    keys, a `node.toml` for the department's sources, and the file with which the department lets
    this node sign for it.

    \b
    concordat-node host transport.enrolment.json \\
        /var/lib/concordat/guests/transport
    """
    config = load_config(config_path)
    guest = parse_enrolment_file(enrolment.read_bytes())
    made = make_guest(folder, guest, host=config)
    name = guest.enrolment.department.department
    click.echo(f"folder:      {folder}")
    click.echo(f"fingerprint: {guest.fingerprint}  (compare it by telephone)")
    click.echo(f"next:        send {made} to {name}, which hands it in:")
    click.echo(
        f"             concordat consortium add-key {made.name} --host {config.node.department} "
        "--keys …"
    )
    click.echo(f"             add to {config.file.name}, then start this node again:")
    within = os.path.relpath(folder.resolve(), config.base.resolve())  # both may move together
    path = str(folder.resolve()) if within.startswith("..") else within
    click.echo(f"             [guests]\n             {name} = {json.dumps(path)}")


def _show_once(recovery: RecoveryKey, *, is_first: bool) -> None:
    click.echo(f"recovery key: {recovery.for_paper()}")
    click.echo("             Put it on paper and into a safe: it is shown only now")
    if not is_first:
        click.echo("             If the department has an earlier one, this replaces it. That one")
        click.echo("             still opens older backups")


def _say_how_to_admit(proposal: str, path: Path) -> None:
    click.echo(f"next:        send {path.name} to another member, whose delegate proposes it:")
    click.echo(f"             concordat consortium propose {proposal} --reason …")
    if proposal.startswith("replace-node") and "--votes" not in proposal:
        click.echo("             Add --votes if `concordat consortium status` shows that the old")
        click.echo("             node votes")


def _say_what_to_revoke(enrolment: EnrolmentFile) -> None:
    (new,) = enrolment.enrolment.department.record_keys
    click.echo("then:        start this node. Once it is admitted, your delegate revokes the old")
    click.echo("             record key: `concordat consortium status` lists both, and")
    click.echo(f"             {new.key.hex()[:16]} is new, so keep it")


@main.command()
@ConfigOption
@click.option("--json", "as_json", is_flag=True, help="One JSON value instead.")
def doctor(config_path: Path, as_json: bool) -> None:
    """Say whether this node is healthy, and what to do if it is not.

    Exit 0 if it is healthy, 1 if a check has failed. It also works while the node hangs or does not
    run. Run it as root or as the node's user: it reads the node's files, and a sample from each
    source. `concordat node status` gives the same verdict, and so does `healthy` in the answer to
    GET /readyz.

    \b
    concordat-node doctor
    """
    _examined(config_path, as_json=as_json, live=True)


@main.command()
@ConfigOption
@click.option("--json", "as_json", is_flag=True, help="One JSON value instead.")
def check(config_path: Path, as_json: bool) -> None:
    """Look at configuration, files and sources before the node starts or loads them.

    It reads a sample from each source, and names each published field that the source cannot hand
    over. Exit 1 if a check has failed. `doctor` also examines the running node.
    """
    _examined(config_path, as_json=as_json, live=False)


def _examined(config_path: Path, *, as_json: bool, live: bool) -> None:
    """Print the checks, and end the command with the verdict."""
    from node.operator.checks import is_healthy
    from node.operator.doctor import examine, report

    checks = examine(config_path, live=live)
    healthy = is_healthy(checks)
    if as_json:
        value = {"healthy": healthy, "checks": [asdict(check) for check in checks]}
        click.echo(json.dumps(value, indent=2, ensure_ascii=False))
    else:
        width = shutil.get_terminal_size().columns if sys.stdout.isatty() else 0
        click.echo(report(checks, width=width))
    sys.exit(not healthy)


@main.command()
@click.argument("state", type=click.Choice(["on", "off"]))
@ConfigOption
@click.option("--timeout", default=60, show_default=True, help="Longest wait, seconds.")
@explained
def maintenance(state: str, config_path: Path, timeout: int) -> None:
    """Hand this node's work to others before it stops, or take part fully again.

    `on`: GET /readyz answers 503, so that a load balancer sends no more apps. The node hands over
    leadership. The command ends once no exchange is under way: then stop the node. A new start ends
    maintenance. Exit 1 if the node still has work after the timeout.

    \b
    concordat-node maintenance on
    """
    from node.operator.maintenance import WorkLeft, begin, end

    config = load_config(config_path)
    if state == "off":
        asyncio.run(end(config))
        click.echo("this node serves apps again, and may lead")
        return

    left = ""

    def told(work: WorkLeft) -> None:
        nonlocal left
        left = f"{work.exchanges} exchanges are under way" + ", and it leads" * work.leads
        click.echo(f"waiting: {left}")

    if not asyncio.run(begin(config, timeout_s=timeout, told=told)):
        text = f"this node still has work: {left}. Wait, or end this with `maintenance off`"
        click.echo(text, err=True)
        sys.exit(1)
    click.echo("this node has no more work: stop it now, or end this with `maintenance off`")


@main.command()
@ConfigOption
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="The least severe lines that are logged.",
)
@explained
def run(config_path: Path, log_level: Any) -> None:
    """Run the node until SIGTERM or SIGINT; SIGHUP reloads.

    On SIGHUP the node reads again: `[http]` (but not `listen`, nor whether there is TLS), the
    addresses in `[peers]`, `[sources]`, tokens, certificate and key. The log names settings that
    count from the next start. If one of them cannot be used, all stay as they were, and the alarm
    `not-reloaded` says why.

    \b
    concordat-node run --config /var/lib/concordat/node.toml --log-level info
    """
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # until the node listens for it
    import uvloop

    gc.disable()  # nothing of what a start loads is garbage
    from node.server import serve

    gc.enable()
    logs.configure(level=log_level)
    config = load_config(config_path)
    uvloop.run(serve(config, ready=_announce(config)))


def _announce(config: Config) -> Callable[[Any], None]:
    def ready(_: Any) -> None:
        scheme = "https" if config.http.tls_certificate else "http"
        click.echo(f"ready {scheme}://{config.http.listen}")
        sys.stdout.flush()

    return ready


@main.group()
def token() -> None:
    """Bearer tokens of this node's apps, stewards, auditors and operators."""


@token.command("add")
@ConfigOption
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice(ROLES),
    required=True,
    help="The role of the token: it decides which requests are allowed.",
)
@click.option(
    "--days",
    type=click.IntRange(1, 3650),
    default=90,
    show_default=True,
    help="How long it is valid.",
)
@click.option("--dataset", "datasets", multiple=True, help="publisher/name; limits exchanges.")
@explained
def token_add(
    config_path: Path, name: str, role: Any, days: int, datasets: tuple[str, ...]
) -> None:
    """Make a token NAME and show it once.

    \b
    concordat-node token add housing-app --role app --days 30 \\
        --dataset civil-affairs/residents
    """
    config = load_config(config_path)
    expires_at_ms = time.time_ns() // 1_000_000 + days * DAY_MS
    tokens = Tokens(config.path(config.node.tokens))
    click.echo(tokens.add(name=name, role=role, expires_at_ms=expires_at_ms, datasets=datasets))


@token.command("list")
@ConfigOption
@click.option("--json", "as_json", is_flag=True, help="One JSON value a line instead.")
@explained
def token_list(config_path: Path, as_json: bool) -> None:
    """List tokens; their secrets are not known here."""
    config = load_config(config_path)
    for entry in Tokens(config.path(config.node.tokens)).all():
        expires = time.strftime("%Y-%m-%d %H:%M", time.gmtime(entry.expires_at_ms / 1000))
        row = {
            "name": entry.name,
            "role": entry.role,
            "expires": expires,
            "datasets": list(entry.datasets),
        }
        if as_json:
            click.echo(json.dumps(row))
        else:
            scope = ", ".join(entry.datasets) or "all"
            click.echo(f"{entry.name:24} {entry.role:9} until {expires} UTC  datasets: {scope}")


@token.command("revoke")
@ConfigOption
@click.argument("name")
@explained
def token_revoke(config_path: Path, name: str) -> None:
    """Remove the token NAME; a running node refuses it at once."""
    config = load_config(config_path)
    if not Tokens(config.path(config.node.tokens)).revoke(name):
        raise ConfigInvalid(
            f"there is no token named {name}", remedy="`concordat-node token list` has all names."
        )


@main.command()
@click.argument("pseudonym")
@ConfigOption
@explained
def person(pseudonym: str, config_path: Path) -> None:
    """Say who decided something under a PSEUDONYM, as person-1f0c62b79a3d.

    `concordat grant history` shows the pseudonyms of people who signed in to the pages in the
    browser. Only the department can say who they are.
    """
    from node.console.people import People

    config = load_config(config_path)
    people = People(config.path(config.node.spool), load_identity(config.path(config.node.keys)))
    name = people.name(pseudonym)
    if name == pseudonym:
        click.echo(f"error: nobody signed in here as {pseudonym}", err=True)
        sys.exit(1)
    click.echo(name)


@main.command()
@ConfigOption
@explained
def key(config_path: Path) -> None:
    """Show this node's public keys, also those by which witnesses know it."""
    config = load_config(config_path)
    identity = load_identity(config.path(config.node.keys))
    for name, value in key_fingerprints(identity).items():
        click.echo(f"{name:22} {value}")
    if config.path(config.node.genesis).is_file():
        genesis = load_genesis(config.path(config.node.genesis))
        log_key = verifier_key(origin(genesis.ledger_id), ED25519_TYPE, identity.publication_key)
        click.echo(f"{'log':22} {log_key}")


@main.group("record-key")
def record_key() -> None:
    """Rotate the key with which this node signs its department's records.

    Run `record-key new` and `concordat consortium add-key`. Stop the node, run `record-key use`,
    start it, and revoke the old key with `concordat consortium revoke-key`. Until then both count.
    """


@record_key.command("new")
@ConfigOption
@click.option(
    "--holder",
    default="the node",
    show_default=True,
    help="The office that has it, no person's name.",
)
@click.option("--recover", is_flag=True, help="Sign it with the recovery key, which it asks for.")
@click.option("--guest", help="Draw it for this department, which the node hosts.")
@explained
def record_key_new(config_path: Path, holder: str, recover: bool, guest: str | None) -> None:
    """Draw the next key, and write record-key.json for `concordat consortium add-key`.

    If the department's keys are lost or stolen, add --recover. Another member then hands the file
    in with `concordat consortium recover-key`. The new key replaces all others of the department.

    \b
    concordat-node record-key new --holder "the registry"
    """
    config = load_config(config_path)
    signs = config if guest is None else load_guest(config, guest)
    name = signs.node.department
    if is_hosted(config) or (guest is not None and recover):
        raise ConfigInvalid(
            f"the keys in {signs.base} are those of {name}'s host, which never votes for {name}",
            remedy="To rotate them, run this in the folder of the host's own node.toml, with "
            f"--guest {name} and without --recover. If {name}'s own key is lost or stolen, {name} "
            "runs `concordat-node enrol` with --recover.",
        )
    genesis = load_genesis(signs.path(signs.node.genesis))
    content = draw_record_key(
        signs.path(signs.node.keys),
        ledger_id=genesis.ledger_id,
        department=name,
        holder=holder,
        recovery=_typed_key().signer if recover else None,
        host=None if guest is None else config.node.department,
    )
    _write_record_key(signs.path("record-key.json"), content)


def _write_record_key(path: Path, content: dict[str, str | int]) -> None:
    """Write a record key for the command that hands it in, and name that command."""
    write_whole(path, (json.dumps(content, indent=2) + "\n").encode())
    command = "recover-key" if "recovery_signature" in content else "add-key"
    click.echo(f"key:         {content['key']}")
    click.echo(f"file:        {path}  (for `concordat consortium {command}`)")


@record_key.command("use")
@ConfigOption
@click.option("--guest", help="The next key for this department, which the node hosts.")
@explained
def record_key_use(config_path: Path, guest: str | None) -> None:
    """Let the next start sign with the next key, once it is added; the old one is destroyed.

    Stop the node first, because the command reads its store. It changes nothing until the ledger in
    this store names the next key.
    """
    config = load_config(config_path)
    signs = config if guest is None else load_guest(config, guest)
    counts = partial(_counts, config, signs.node.department)
    old, new = use_record_key(signs.path(signs.node.keys), counts=counts)
    click.echo(f"from the next start on: {new}")
    if counts(bytes.fromhex(old)):  # unless a recovery has revoked it
        click.echo(f"then revoke:            {old}")


def _counts(config: Config, department: str, key: bytes) -> bool:
    """Return True if the ledger in this node's store accepts a department's records by this key."""
    from contracts.consortium import department_of_key
    from node.shell.store.leveldb import LevelStore, StateView

    data = config.path(config.node.data)
    if not (data / "CURRENT").exists():
        return False
    try:
        store = LevelStore(data)
    except StoreInUse as error:
        raise StoreInUse(str(error), remedy="Stop the node first, and start it after.") from None
    try:
        if not store.batch_number:
            return False
        return department_of_key(StateView(store), key) == department
    finally:
        store.close()


@main.command("replace-identity")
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
    from node.operator import renewal

    config = load_config(config_path)
    recovery = RecoveryKey.draw() if new_recovery_key else None
    was_hosted = is_hosted(config)
    done = renewal.replace_identity(config, rpc_address=rpc_address, force=force, recovery=recovery)
    for path in done.set_aside:
        click.echo(f"set aside:   {path}  (keep it: it may be evidence)")
    click.echo(f"enrolment:   {done.enrolment_path}")
    click.echo(f"fingerprint: {done.enrolment.fingerprint}")
    if recovery is not None:
        _show_once(recovery, is_first=False)
        if load_config(config_path).node.backups_for == recovery.recipient:
            click.echo("             Backups are for it from now on")
            if not was_hosted:  # the host's key opened them
                before = config.node.backups_for
                click.echo("             If another key than the recovery key opened them, set")
                click.echo(f'             node.backups_for = "{before}"')
        else:
            click.echo(f'             Set node.backups_for = "{recovery.recipient}"')
    _say_how_to_admit(done.proposal, done.enrolment_path)
    _say_what_to_revoke(done.enrolment)


@main.command("continue")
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
    from node.operator import continuing

    if files:
        file = continuing.read_files(files)
    else:
        file = continuing.draft(load_config(config_path), suspended=suspended)
        fingerprint = file.fingerprint
    continued = file.genesis.continues
    assert continued is not None, "both ways lead to one"
    click.echo(f"continues:   the ledger from height {file.genesis.height}")
    click.echo(f"voters:      {', '.join(file.voting)}")
    click.echo(f"suspended:   {', '.join(continued.suspended) or 'nobody'}")
    if file.signatures_missing:
        _check_heard(file, fingerprint)
        if recover:
            name, file = continuing.sign_with_recovery_key(file, _typed_key())
            path = Path(f"{name}.continuation.json")
        else:
            config = load_config(config_path)
            name, file = config.node.department, continuing.sign(config, file)
            path = config.path(f"{name}.continuation.json")
        file = continuing.keep(path, file)
        click.echo(f"signed:      {path}  by {', '.join(s.department for s in file.signatures)}")
        click.echo(f"fingerprint: {file.fingerprint}")
    if file.signatures_missing:
        click.echo(f"missing:     {file.signatures_missing} more, of any other departments")
        click.echo("next:        send the file to the next one. It compares the fingerprint by")
        click.echo(f"             telephone, and runs: concordat-node continue {path.name}")
        return
    if not recover:
        config = load_config(config_path)
        set_aside = continuing.move(config, file, source=source, token=token)
        click.echo(f"moved:       this node goes on from height {file.genesis.height}: start it")
        for old in set_aside:
            click.echo(f"set aside:   {old}  (keep it: it is of the old ledger)")
        enrolled = continuing.enrol_again(config, file)
        if enrolled is not None:
            proposal, enrolment = enrolled
            path = enrolment_path(config.base, config.node.department)
            click.echo(f"enrolment:   {path}  for the new ledger")
            click.echo(f"fingerprint: {enrolment.fingerprint}")
            _say_how_to_admit(proposal, path)
            _say_what_to_revoke(enrolment)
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


def _typed_key() -> RecoveryKey:
    """Ask for the recovery key, or read it from standard input. Raises ConfigInvalid."""
    if sys.stdin.isatty():
        return RecoveryKey.read(click.prompt("recovery key", err=True))
    return RecoveryKey.read(sys.stdin.read())


@main.command()
@ConfigOption
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--verify", is_flag=True, help="Prove with the recovery key that FILE opens.")
@explained
def backup(config_path: Path, file: Path, verify: bool) -> None:
    """Write to FILE what this node alone has, encrypted for `node.backups_for`.

    That is the configuration, tokens, the sources' passwords, the vault and the secret that opens
    it. It has neither signing keys nor the ledger, which every member has. The node may run. An
    older FILE stays until the new one is whole.

    \b
    concordat-node backup /mnt/backups/housing.backup
    concordat-node backup --verify /mnt/backups/housing.backup
    """
    from node.operator.backup import make_backup, read_backup

    if verify:
        key = _typed_key()
        with file.open("rb") as opened:
            made = read_backup(opened, key)
    else:
        made = make_backup(config_path, file)
    click.echo(f"backup:      {file}  of {made.department}'s node, {made.made}")
    click.echo(f"files:       {', '.join(made.files)}")
    click.echo(f"vault:       {made.vault_bytes} bytes")


@main.command()
@click.argument("file", type=ExistingFile)
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False))
@click.option("--rpc-address", help="host:port for peers; as before unless given.")
@click.option("--outside", is_flag=True, help="Also write what the node kept outside its folder.")
@explained
def restore(file: Path, folder: Path, rpc_address: str | None, outside: bool) -> None:
    """Make a new node in FOLDER from the backup FILE, in the place of one that is lost.

    It asks for the recovery key. The node gets new signing keys, so the other departments have to
    admit it: the command prints what another member has to propose. If FILE is of a department that
    this one hosts, it prints how the host signs for it again.
    """
    from node.operator.backup import restore as restore_node

    key = _typed_key()
    with file.open("rb") as opened:
        done = restore_node(opened, key, folder, rpc_address=rpc_address, outside=outside)
    _say_age_of(done.backup)
    click.echo("tokens:      those revoked since then count again: `concordat-node token list`")
    if done.enrolment is None:
        _say_how_to_host_again(done.config)
        return
    path = enrolment_path(done.config.base, done.config.node.department)
    click.echo(f"enrolment:   {path}")
    click.echo(f"fingerprint: {done.enrolment.fingerprint}")
    _say_how_to_admit(done.proposal, path)
    _say_what_to_revoke(done.enrolment)


def _say_how_to_host_again(guest: Config) -> None:
    """Print how a hosted department lets its host sign with the new keys in its folder."""
    name = guest.node.department
    click.echo("next:        start the host's node, and run this in its folder:")
    click.echo(f"             concordat-node record-key new --guest {name}")
    click.echo(f"             send {guest.path('record-key.json')} to {name}, which hands it in:")
    click.echo("             concordat consortium add-key record-key.json --host HOST --keys …")
    click.echo("then:        stop the host's node, run this in its folder, and start it again:")
    click.echo(f"             concordat-node record-key use --guest {name}")


@main.command("restore-vault")
@ConfigOption
@click.argument("file", type=ExistingFile)
@explained
def restore_vault(config_path: Path, file: Path) -> None:
    """Take a lost vault, or the lost secret that opens it, from the backup FILE.

    It asks for the recovery key. Stop the node first. If its keys are lost, run `concordat-node
    replace-identity --force` after this, which keeps the secret.
    """
    from node.operator.backup import restore_vault as restore_only_vault

    key = _typed_key()
    with file.open("rb") as opened:
        _say_age_of(restore_only_vault(opened, key, load_config(config_path)))


def _say_age_of(made: "Backup") -> None:
    click.echo(f"restored:    as of {made.made}; receipts of later exchanges do not open")


@main.command()
@click.argument("folder", type=click.Path(path_type=Path, file_okay=False), required=False)
@click.option(
    "--http-listen", default="127.0.0.1:8400", show_default=True, help="Where apps reach it."
)
@explained
def dev(folder: Path | None, http_listen: str) -> None:
    """Run a consortium of three departments with sample data, for developers of apps.

    All three run in one process, each at an address of its own. The command prints a line for each
    thing to try. The tokens are the same after each start, and anybody can guess them: keep the
    addresses on this machine. SIGHUP reloads all three, as it does with `run`.
    """
    import uvloop  # asyncio's loop leaves Nagle's algorithm on: an exchange would wait 40 ms

    from node.operator.dev import run_dev

    logs.configure(level="warning")
    with contextlib.suppress(asyncio.CancelledError):  # SIGTERM, SIGINT
        uvloop.run(run_dev(folder, http_listen=http_listen))


if __name__ == "__main__":
    main()
