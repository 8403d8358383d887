"""`concordat-node dev`: a consortium of three departments in one process, to try everything out.

The city's registry offers its residents, and a policy approves small requests for them. The service
desk has a grant. The tax office offers companies, and a person decides about requests. Each has an
address of its own and a token of each role. The command prints a line for each thing to try. SIGHUP
reloads all three.
"""

import asyncio
import json
import os
import shlex
import signal
import socket
import sqlite3
import sysconfig
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, ExitStack, closing, suppress
from hashlib import sha256
from pathlib import Path

import click
import structlog

from contracts.catalogue import DatasetOffer, Description, Field
from contracts.grants import GrantApprove, GrantRequest, parse_grant, standing
from contracts.limits import Limits
from contracts.policies import PolicyPublish
from ledger import store_keys
from ledger.codec import Format, encode
from ledger.genesis import FounderSignature, Genesis, GenesisFile, Setting
from ledger.statements import genesis_statement
from node.admin.init import init_node
from node.config import load_config
from node.credentials.identity import load_identity
from node.credentials.record_signer import UnsignedRecord
from node.credentials.tls_certificate import AppCertificate
from node.credentials.tokens import PREFIX
from node.errors import ConfigInvalid, Unavailable
from node.replica import ports
from node.roles import ROLES
from node.server.http_server import AppServer
from node.server.main import listen
from node.server.reload import reloading
from node.server.wiring import running
from node.system.files import write_whole
from node.tasks.department import Department

YEAR_MS = 365 * 86_400_000

_PEOPLE = [
    ("SYN-0001", "Ada Example", "1990-01-31", 1),
    ("SYN-0002", "Ben Example", "1985-07-12", 0),
    ("SYN-0003", "Cleo Example", "2001-11-02", 1),
]


NAMES = ("registry", "service-desk", "tax-office")

PLACES = (4, 0, 5)
"""Offset of each department's HTTP port from the given one. The ports for peers lie between."""

_DISTRICTS = ("Harbour", "Hill", "Old Town", "Riverside")

_FEW = (
    b'@id("few-rows") permit(principal, action, resource) '
    b"when { context.rows_max > 0 && context.rows_max <= 100 };"
)
"""The registry's policy: a request for at most 100 rows is approved, others wait for a steward."""


async def run_dev(folder: Path | None, *, http_listen: str) -> None:
    """Run the consortium until SIGTERM or SIGINT. Without a folder, its data is then deleted.

    Raises ConfigInvalid if the folder holds something else, Unavailable if a port is taken.
    """
    addresses = _addresses(http_listen)
    with ExitStack() as bound, tempfile.TemporaryDirectory(prefix="concordat-dev-") as temporary:
        listeners = [bound.enter_context(_listen(address)) for address in addresses]
        base = folder or Path(temporary)
        if not (base / NAMES[0]).exists():
            _found(base, NAMES, http_listen)
            _fill(base)
        if not (base / NAMES[-1] / "companies.db").exists():
            raise ConfigInvalid(
                f"{base} holds no consortium of {', '.join(NAMES)}",
                remedy="Give an empty folder, or one that does not exist.",
            )
        hang_ups = [asyncio.Event() for _ in NAMES]
        _obey_signals(hang_ups)
        async with AsyncExitStack() as stack:
            services = []
            for name, hang_up in zip(NAMES, hang_ups, strict=True):
                structlog.contextvars.bind_contextvars(department=name)
                _write_tokens(base / name)
                config = load_config(base / name / "node.toml")
                service = await stack.enter_async_context(running(config))
                await stack.enter_async_context(reloading(service, AppCertificate(config), hang_up))
                services.append(service)
            grant_id = await _sample(services[:2])
            await _offer_more(*services)
            await _elected(services)
            servers = []
            for service, listener in zip(services, listeners, strict=True):
                listener.listen()  # connections are served in a moment
                servers.append(AppServer(service, listener))
            _explain(base.resolve(), dict(zip(NAMES, addresses, strict=True)), grant_id)
            try:
                await asyncio.gather(*(server.serve() for server in servers))
            finally:
                for service in services:
                    service.node.events.stop()


async def _elected(services: Sequence[Department]) -> None:
    """Wait until there is a leader: after a restart nothing was written that waited for one."""
    with suppress(TimeoutError):
        async with asyncio.timeout(30):
            for service in services:
                while service.health.obstacle() is not None:
                    await asyncio.sleep(0.05)


def _addresses(http_listen: str) -> list[str]:
    """Return the address for apps of each department."""
    host, _, port = http_listen.rpartition(":")
    return [f"{host}:{int(port) + place}" for place in PLACES]


def _listen(address: str) -> socket.socket:
    """Bind a socket for apps. Raises Unavailable."""
    try:
        return listen(address)
    except Unavailable as error:
        remedy = "If another consortium runs there, try `--http-listen 127.0.0.1:9400`."
        raise Unavailable(str(error), remedy=remedy) from None


def _obey_signals(hang_ups: list[asyncio.Event]) -> None:
    """End every node on SIGTERM and SIGINT, and reload them on SIGHUP.

    End them as well if SIGHUP came because their terminal was closed.
    """
    running = asyncio.current_task()
    assert running is not None
    in_terminal = signal.getsignal(signal.SIGHUP) != signal.SIG_IGN and _has_terminal()

    def reload() -> None:
        if in_terminal and not _has_terminal():
            running.cancel()
            return
        click.echo("each department reloads its node.toml; a line below names what it cannot use")
        for each in hang_ups:
            each.set()

    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGHUP, reload)
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, running.cancel)


def _has_terminal() -> bool:
    try:
        with open("/dev/tty", "rb"):
            return True
    except OSError:
        return False


def _fill(base: Path) -> None:
    """Add more people, and the tax office's companies. They are the same each time."""
    first, last = ("Dora", "Emil", "Fay", "Gus", "Hana"), ("Sample", "Specimen", "Test", "Mock")
    with closing(sqlite3.connect(base / NAMES[0] / "residents.db")) as database, database:
        database.executemany(
            "INSERT INTO residents VALUES (?, ?, ?, ?)",
            [
                (
                    f"SYN-{number:04}",
                    f"{first[number % 5]} {last[number % 4]}",
                    f"{1940 + number % 70}-{1 + number % 12:02}-{1 + number % 28:02}",
                    number % 7 > 0,
                )
                for number in range(4, 204)
            ],
        )
    with closing(sqlite3.connect(base / NAMES[2] / "companies.db")) as database, database:
        database.execute("CREATE TABLE companies (number, name, district, employees INTEGER)")
        database.executemany(
            "INSERT INTO companies VALUES (?, ?, ?, ?)",
            [
                (f"C-{number:03}", f"Sample Works {number}", _DISTRICTS[number % 4], number**2 % 97)
                for number in range(1, 61)
            ],
        )
    with (base / NAMES[2] / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            '\n[sources.companies]\nkind = "sql"\ndataset = "companies"\n'
            'url = "sqlite:///companies.db"\ntable = "companies"\n'
        )


async def _offer_more(registry: Department, _: Department, tax_office: Department) -> None:
    """Publish a policy that approves by itself, and a dataset whose requests wait for a person."""
    await _put(registry, "policy.publish", PolicyPublish("residents"), "policy", document=_FEW)
    description = Description(
        title="Companies",
        description="Made-up companies by district.",
        fields=(
            Field("number", "text", "number in the register of companies"),
            Field("name", "text", "registered name"),
            Field("district", "text", "seat"),
            Field("employees", "integer", "people employed at the end of last year"),
        ),
        subject_field=None,
    )
    offer = DatasetOffer("companies", "public", "open", True)
    await _put(tax_office, "dataset.publish", offer, "companies", document=encode(description))


def _found(
    base: Path,
    names: tuple[str, ...],
    http_listen: str,
    *,
    settings: tuple[Setting, ...] = (),
) -> None:
    """Make keys, genesis and configuration of the departments, and the registry's source.

    Only the departments in NAMES get an address for apps. Any others cannot serve HTTP.
    """
    base.mkdir(parents=True, exist_ok=True)
    port = int(http_listen.rpartition(":")[2])
    addresses = dict(zip(NAMES, _addresses(http_listen), strict=True))
    enrolments = [
        init_node(
            base / name,
            department=name,
            title=name.replace("-", " ").title(),
            rpc_address=f"127.0.0.1:{port + 1 + number}",
            rpc_listen=f"127.0.0.1:{port + 1 + number}",
            http_listen=addresses.get(name, http_listen),
        ).enrolment.department
        for number, name in enumerate(names)
    ]
    genesis = Genesis(
        version=1,
        title="A developer's consortium",
        created_ms=time.time_ns() // 1_000_000,
        departments=tuple(enrolments),
        voters=tuple(sorted(entry.nodes[0].node_id for entry in enrolments)),
        settings=settings,
    )
    data = encode(genesis)
    statement = genesis_statement(sha256(data).digest())
    identities = [load_identity(base / name / "keys") for name in names]
    signatures = tuple(
        FounderSignature(name, identity.record_key, identity.sign_record(statement))
        for name, identity in zip(names, identities, strict=True)
    )
    for name in names:
        (base / name / "genesis.json").write_bytes(GenesisFile(genesis, data, signatures).to_json())
    with closing(sqlite3.connect(base / names[0] / "residents.db")) as database, database:
        database.execute("CREATE TABLE residents (id_number, name, born, registered INTEGER)")
        database.executemany("INSERT INTO residents VALUES (?, ?, ?, ?)", _PEOPLE)
    with (base / names[0] / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            '\n[sources.residents]\nkind = "sql"\ndataset = "residents"\n'
            'url = "sqlite:///residents.db"\ntable = "residents"\n'
        )


async def _sample(services: list[Department]) -> str:
    """Publish a dataset. Returns the id of a grant that lets exchanges through.

    It is the grant of the last start if that still does.
    """
    registry, desk = services
    description = Description(
        title="Residents",
        description="Clearly synthetic people.",
        fields=(
            Field("id_number", "text", "number in the registry"),
            Field("name", "text", "full name"),
            Field("born", "date", "date of birth"),
            Field("registered", "boolean", "whether the residence is current"),
        ),
        subject_field="id_number",
    )
    offer = DatasetOffer("residents", "personal", "conditional", True)
    await _put(registry, "dataset.publish", offer, "dataset", document=encode(description))
    now_ms = time.time_ns() // 1_000_000
    wanted = GrantRequest(
        provider=registry.node.department,
        dataset="residents",
        fields=("id_number", "name", "registered"),
        purpose="dpv:ResearchAndDevelopment",
        description="trying out Concordat",
        legal_basis="dpv:Consent",
        legal_reference="",
        valid_from_ms=now_ms,
        valid_until_ms=now_ms + YEAR_MS,
        limits=Limits(),
        onward=False,
    )
    grant_id = _standing(desk, wanted)
    if grant_id is None:
        grant_id = await _put(desk, "grant.request", wanted, None)
        await _put(registry, "grant.approve", GrantApprove(grant_id), None)
    return grant_id.hex()


def _standing(desk: Department, wanted: GrantRequest) -> bytes | None:
    """Return the id of the desk's grant of the same data that lets exchanges through, or None."""
    view, now_ms = desk.node.view(), desk.node.ledger_clock.now_ms()
    prefix = store_keys.STATE_VALUE + b"grant/"
    for _, value in view.reader.scan(prefix, prefix + b"\xff"):
        known = parse_grant(value)
        if known.consumer == desk.node.department and _data(known.request) == _data(wanted):
            refusal = standing(view, known, time_ms=now_ms)
            if refusal is None or refusal.code == "dataset-withdrawn":  # a new one is refused
                return known.grant_id
    return None


def _data(asked: GrantRequest) -> tuple[object, ...]:
    return asked.provider, asked.dataset, asked.fields, asked.purpose, asked.limits


async def _put(
    service: Department, kind: str, body: Format, key: str | None, *, document: bytes | None = None
) -> bytes:
    """Write a record. key: the same one is written only once, even over restarts."""
    draft = UnsignedRecord(kind=kind, body=body, actor="developer", document=document)
    record = service.author.build(draft, idempotency=None if key is None else ("developer", key))
    outcome = await service.node.submit(record.to_bytes(), wait="certified", timeout_s=30.0)
    if not isinstance(outcome, ports.Accepted):
        raise Unavailable(
            f"the sample could not be written: {outcome}", remedy="Start in an empty folder."
        )
    return record.record_id


def _secret(department: str, role: str) -> str:
    """Return a token that stays the same for apps. Anybody can guess it: all data is made up."""
    return f"{PREFIX}dev-{department}-{role}"


def _write_tokens(folder: Path) -> None:
    """Write one token of each role."""
    until_ms = time.time_ns() // 1_000_000 + YEAR_MS
    entries = [
        {
            "name": f"developer-{role}",
            "role": role,
            "sha256": sha256(_secret(folder.name, role).encode()).hexdigest(),
            "expires_at_ms": until_ms,
            "datasets": [],
        }
        for role in ROLES
    ]
    write_whole(folder / "tokens.json", json.dumps(entries).encode(), mode=0o600)


def _explain(base: Path, addresses: dict[str, str], grant_id: str) -> None:
    """Print addresses, tokens, and a line for each thing to try."""
    urls = {name: f"http://{address}" for name, address in addresses.items()}
    desk, app = urls["service-desk"], _secret("service-desk", "app")
    scripts = sysconfig.get_path("scripts")
    program = shlex.quote(str(Path(scripts) / "concordat"))
    genesis = shlex.quote(str(base / "service-desk" / "genesis.json"))
    steward = _secret("tax-office", "steward")
    click.echo(f"open {urls['tax-office']}/console in a browser, and sign in with {steward}")
    click.echo(f"ready {desk}")
    click.echo(f"grant {grant_id} (the service desk may read registry/residents)")
    click.echo("\nfor an app of the service desk:")
    click.echo(f"  export URL={desk} TOKEN={app}")
    click.echo(f"  export GRANT={grant_id}")
    click.echo(f"  export GENESIS={genesis}")
    click.echo(f"\nyour own data: edit {base}/DEPARTMENT/node.toml, then: kill -HUP {os.getpid()}")
    click.echo("\ndepartments, with tokens that are the same after each start:")
    for name, url in urls.items():
        click.echo(f"  {name:13} {url}  {_secret(name, 'steward')}")
    others = ", ".join(role for role in ROLES if role != "steward")
    click.echo(f"  for another role, replace steward by one of: {others}")
    click.echo("\nfor short commands as the tax office's steward:")
    click.echo(f'  export PATH={shlex.quote(scripts)}:"$PATH"')
    click.echo(f"  export CONCORDAT_URL={urls['tax-office']} CONCORDAT_TOKEN={steward}")
    purpose = "--purpose dpv:ResearchAndDevelopment"
    asked = f"{purpose} --legal-basis dpv:Consent"

    def command(words: str, department: str) -> str:
        token = _secret(department, "steward")
        return f"{program} {words} --url {urls[department]} --token {token}"

    body = {
        "grant_id": grant_id,
        "purpose": "dpv:ResearchAndDevelopment",
        "case": "A-1",
        "query": {"where": {"id_number": "SYN-0001"}},
    }
    lines = {
        "get data under the grant": f"curl -s {desk}/v1/exchanges -H 'Authorization: Bearer "
        f"{app}' \\\n    -H 'Content-Type: application/json' -d '{json.dumps(body)}'",
        "prove the whole ledger, as an auditor": f"{program} audit verify {desk} --genesis "
        f"{genesis} --token {_secret('service-desk', 'auditor')}",
        "ask for another purpose: refused, and on the ledger": command(
            f"exchange get {grant_id[:16]} --purpose dpv:Marketing --case A-2 --where "
            "id_number=SYN-0001",
            "service-desk",
        ),
        "find it by its case": command("exchange find A-1", "service-desk"),
        "ask for at most 100 rows: the registry's policy approves": command(
            f"grant request registry/residents --field name --rows-max 100 {asked}", "tax-office"
        ),
        "ask for companies: the tax office has to decide": command(
            f"grant request tax-office/companies --field name --field district {asked}",
            "service-desk",
        ),
        "see what waits for the tax office, then approve or refuse": command(
            "grant list --waits-for me", "tax-office"
        ),
        "approve it, with the id from that list": command("grant approve LISTED_ID", "tax-office"),
        "end the first grant: nothing more goes out": command(
            f"grant revoke {grant_id[:16]} --reason enough", "registry"
        ),
    }
    click.echo("\ntry:")
    for title, line in lines.items():
        click.echo(f"  # {title}\n  {line}")
