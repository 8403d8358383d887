"""Creates development consortia, and the sample data of the one that has three departments.

The registry publishes a dataset of residents, with a policy that approves small requests
automatically, and a REST service (`node.admin.sample_api`). The service desk holds a grant for
each. The tax office publishes a dataset of companies, whose requests a steward approves manually.
"""

import json
import sqlite3
import time
from collections.abc import Mapping, Sequence
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from common.founding import assemble_genesis
from contracts.catalogue import AccessMode, DatasetOffer, Delivery, Description, Field
from contracts.consortium import SETTINGS
from contracts.grants import GrantApprove, GrantRequest, find_grant_refusal, parse_grant
from contracts.limits import Limits
from contracts.policies import PolicyPublish
from ledger import store_keys
from ledger.codec import Format, encode
from ledger.genesis import ResidentNumber, Setting
from node.admin import sample_api
from node.admin.init import init_node
from node.errors import Unavailable
from node.gateway.drafting.services import propose_service
from node.replication.credentials.identity import load_signer
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica import ports
from node.roles import ROLES
from node.web.handlers.context import DepartmentContext
from node.web.tokens import PREFIX, Token, TokenStore, write_token_file

YEAR_MS = 365 * 86_400_000

RESIDENT_NUMBER = ResidentNumber("ID number", ("SYN-[0-9]{4}",), (("zh-Hans", "身份证件号码"),))

_PEOPLE = [
    ("SYN-0001", "Ada Example", "1990-01-31", 1),
    ("SYN-0002", "Ben Example", "1985-07-12", 0),
    ("SYN-0003", "Cleo Example", "2001-11-02", 1),
]


DEPARTMENTS = ("registry", "service-desk", "tax-office")

TITLE = "A developer's consortium"

API_DESCRIPTION = "residence.openapi.json"
"""The file in the registry's directory that describes the sample API."""

_DISTRICTS = ("Harbour", "Hill", "Old Town", "Riverside")

_SMALL_REQUESTS_POLICY = (
    b'@id("few-rows") permit(principal, action, resource) '
    b'when { context.modes == ["lookup"] && context.rows_max > 0 && context.rows_max <= 100 };'
)
"""The registry's policy: lookups of up to 100 rows are approved, and a steward decides the rest."""


class Addresses(NamedTuple):
    """A node's host:port for applications, and that for its peers."""

    http: str
    rpc: str


def create_consortium(
    base: Path,
    addresses: Mapping[str, Addresses],
    resident_number: ResidentNumber = RESIDENT_NUMBER,
    settings: Sequence[Setting] = (),
) -> None:
    """Create a directory in `base` for each department, with its keys, genesis and node.toml."""
    base.mkdir(parents=True, exist_ok=True)
    names = list(addresses)
    enrolments = [
        init_node(
            base / name,
            department=name,
            title=name.replace("-", " ").title(),
            rpc_address=rpc_address,
            http_listen=http_listen,
            trust_clock=True,
        ).enrolment.department
        for name, (http_listen, rpc_address) in addresses.items()
    ]
    genesis = assemble_genesis(
        enrolments,
        title=TITLE,
        translations=(("zh-Hans", "开发用联盟"),),
        created_ms=time.time_ns() // 1_000_000,
        voters=names[: SETTINGS["voters-max"].default],
        settings=settings,
        resident_number=resident_number,
    )
    copies = [genesis.signed(name, load_signer(base / name / "keys/record.key")) for name in names]
    for name in names:
        (base / name / "genesis.json").write_bytes(genesis.merged(copies).to_json())


def add_sample_sources(base: Path, api_address: str) -> None:
    """Give the new `DEPARTMENTS` their sources. The sample API will listen on `api_address`."""
    add_residents(base / DEPARTMENTS[0])
    _add_sample_rows(base)
    _add_sample_api(base / DEPARTMENTS[0], api_address)


def add_residents(registry: Path) -> None:
    """Add a table of three residents to a node's sources."""
    with closing(sqlite3.connect(registry / "residents.db")) as database, database:
        database.execute("CREATE TABLE residents (id_number, name, born, registered INTEGER)")
        database.executemany("INSERT INTO residents VALUES (?, ?, ?, ?)", _PEOPLE)
    with (registry / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            '\n[sources.residents]\nkind = "sql"\ndataset = "residents"\n'
            'url = "sqlite:///residents.db"\ntable = "residents"\n'
        )


async def publish_sample_data(base: Path, departments: Sequence[DepartmentContext]) -> str:
    """Publish and grant what the ledger lacks, and return the id of the grant for the residents.

    Args:
        departments: The running `DEPARTMENTS`, in that order.

    Raises:
        Unavailable: A record was not certified.
    """
    registry, desk, tax_office = departments
    grant_id = await _set_up_sample_grant([registry, desk])
    await _publish_policy_and_companies(registry, tax_office)
    await _set_up_sample_service(registry, desk, base / DEPARTMENTS[0] / API_DESCRIPTION)
    return grant_id


def _add_sample_rows(base: Path) -> None:
    """Add deterministic sample rows: more residents, and the tax office's companies."""
    first_names, last_names = (
        ("Dora", "Emil", "Fay", "Gus", "Hana"),
        ("Sample", "Specimen", "Test", "Mock"),
    )
    with closing(sqlite3.connect(base / DEPARTMENTS[0] / "residents.db")) as database, database:
        database.executemany(
            "INSERT INTO residents VALUES (?, ?, ?, ?)",
            [
                (
                    f"SYN-{number:04}",
                    f"{first_names[number % 5]} {last_names[number % 4]}",
                    f"{1940 + number % 70}-{1 + number % 12:02}-{1 + number % 28:02}",
                    number % 7 > 0,
                )
                for number in range(4, 204)
            ],
        )
    with closing(sqlite3.connect(base / DEPARTMENTS[2] / "companies.db")) as database, database:
        database.execute(
            "CREATE TABLE companies (number, name, district, employees INTEGER, changed)"
        )
        database.executemany(
            "INSERT INTO companies VALUES (?, ?, ?, ?, ?)",
            [
                (
                    f"C-{number:03}",
                    f"Sample Works {number}",
                    _DISTRICTS[number % 4],
                    number**2 % 97,
                    f"2024-{1 + number % 12:02}-{1 + number % 28:02}",
                )
                for number in range(1, 61)
            ],
        )
    with (base / DEPARTMENTS[2] / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            '\n[sources.companies]\nkind = "sql"\ndataset = "companies"\n'
            'url = "sqlite:///companies.db"\ntable = "companies"\n'
        )


def _add_sample_api(registry: Path, address: str) -> None:
    """Save the sample API's description, and add its source to the registry's node.toml."""
    description = sample_api.create_app(registry / "residents.db").openapi()
    (registry / API_DESCRIPTION).write_text(json.dumps(description, indent=2), encoding="utf-8")
    with (registry / "node.toml").open("a", encoding="utf-8") as file:
        file.write(
            '\n[sources.residence]\nkind = "service"\ndataset = "residence"\n'
            f'url = "http://{address}"\ndescription = "{API_DESCRIPTION}"\n'
        )


async def _set_up_sample_service(
    registry: DepartmentContext, desk: DepartmentContext, description_path: Path
) -> None:
    """Publish the sample API as `concordat dataset add-service` would, and grant all of it."""
    proposal = propose_service(
        description_path.read_bytes(), identifiers=["id_number"], subject_kind="resident"
    )
    offer = DatasetOffer("residence", "personal", "conditional", True)
    document = encode(proposal.description)
    await _submit(registry, "dataset.publish", offer, "residence", document=document)
    fields = tuple(sorted(field.name for field in proposal.description.fields))
    await _ensure_grant(registry, desk, "residence", fields, ("call",))


async def _publish_policy_and_companies(
    registry: DepartmentContext, tax_office: DepartmentContext
) -> None:
    """Publish the registry's auto-approval policy and the tax office's dataset."""
    await _submit(
        registry,
        "policy.publish",
        PolicyPublish("residents"),
        "policy",
        document=_SMALL_REQUESTS_POLICY,
    )
    description = Description(
        title="Companies",
        translations=(("zh-Hans", "企业"),),
        description="Made-up companies by district.",
        fields=(
            Field("number", "text", "number in the register of companies"),
            Field("name", "text", "registered name"),
            Field("district", "text", "seat"),
            Field("employees", "integer", "people employed at the end of last year"),
            Field("changed", "date", "day on which the entry was last updated"),
        ),
        subject_field=None,
        change_field="changed",
    )
    offer = DatasetOffer("companies", "public", "open", True)
    await _submit(tax_office, "dataset.publish", offer, "companies", document=encode(description))


async def _set_up_sample_grant(
    departments: list[DepartmentContext],
    delivery: Delivery = "nodes",
    *,
    modes: tuple[AccessMode, ...] = ("lookup",),
    dataset: str = "residents",
) -> str:
    """Publish the residents dataset, and return the id of a valid grant for it."""
    registry, desk = departments
    description = Description(
        title="Residents",
        translations=(("zh-Hans", "居民"),),
        description="Clearly synthetic people.",
        fields=(
            Field("id_number", "text", "number in the registry"),
            Field("name", "text", "full name"),
            Field("born", "date", "date of birth"),
            Field("registered", "boolean", "whether the residence is current"),
        ),
        subject_field="id_number",
        subject_kinds=(("id_number", "resident"),),
    )
    offer = DatasetOffer(dataset, "personal", "conditional", True, delivery=delivery)
    await _submit(
        registry, "dataset.publish", offer, f"sample-{dataset}", document=encode(description)
    )
    return await _ensure_grant(registry, desk, dataset, ("id_number", "name", "registered"), modes)


async def _ensure_grant(
    registry: DepartmentContext,
    desk: DepartmentContext,
    dataset: str,
    fields: tuple[str, ...],
    modes: tuple[AccessMode, ...],
) -> str:
    """Return the id of a grant for the service desk: the previous run's, if it is still valid."""
    now_ms = time.time_ns() // 1_000_000
    request = GrantRequest(
        provider=registry.name,
        dataset=dataset,
        fields=fields,
        purpose="dpv:ResearchAndDevelopment",
        description="trying out Concordat",
        legal_basis="dpv:PublicInterest",
        legal_reference="",
        valid_from_ms=now_ms,
        valid_until_ms=now_ms + YEAR_MS,
        limits=Limits(),
        onward=False,
        applications=("developer-app",),
        modes=modes,
    )
    grant_id = _find_valid_grant(desk, request)
    if grant_id is None:
        grant_id = await _submit(desk, "grant.request", request, None)
        await _submit(registry, "grant.approve", GrantApprove(grant_id, 1), None)
    return grant_id.hex()


def _find_valid_grant(desk: DepartmentContext, request: GrantRequest) -> bytes | None:
    """Return the id of the service desk's valid grant for the same data, or None."""
    view, now_ms = desk.node.view(), desk.node.ledger_clock.now_ms()
    prefix = store_keys.STATE_VALUE + b"grant/"
    for _, value in view.reader.scan(prefix, store_keys.prefix_end(prefix)):
        grant = parse_grant(value)
        has_same_scope = _request_scope(grant.request) == _request_scope(request)
        if grant.consumer == desk.name and has_same_scope:
            refusal = find_grant_refusal(view, grant, time_ms=now_ms)
            # If the dataset was withdrawn, a new request would be refused too.
            if refusal is None or refusal.code == "dataset-withdrawn":
                return grant.grant_id
    return None


def _request_scope(request: GrantRequest) -> tuple[object, ...]:
    return request.provider, request.dataset, request.fields, request.purpose, request.limits


async def _submit(
    department: DepartmentContext,
    kind: str,
    body: Format,
    idempotency_key: str | None,
    *,
    document: bytes | None = None,
) -> bytes:
    """Submit a record and return its id. The idempotency key also applies across restarts."""
    unsigned = UnsignedRecord(kind=kind, body=body, actor="developer", document=document)
    record = department.signer.build(
        unsigned, idempotency=None if idempotency_key is None else ("developer", idempotency_key)
    )
    outcome = await department.node.submit(record.to_bytes(), wait="certified", timeout_s=30.0)
    if not isinstance(outcome, ports.Accepted):
        raise Unavailable(
            f"could not write the sample data: {outcome}", remedy="Use an empty directory."
        )
    return record.record_id


def dev_token(department: str, role: str) -> str:
    """Return a fixed token. It is easy to guess, which is acceptable for synthetic data."""
    return f"{PREFIX}dev-{department}-{role}"


def write_tokens(directory: Path) -> None:
    """Write one token per role, and keep those that the developer has added."""
    until_ms = time.time_ns() // 1_000_000 + YEAR_MS
    tokens = [
        Token(
            name=f"developer-{role}",
            role=role,
            sha256=sha256(dev_token(directory.name, role).encode()).hexdigest(),
            expires_at_ms=until_ms,
        )
        for role in ROLES
    ]
    path, names = directory / "tokens.json", {token.name for token in tokens}
    added = [each for each in TokenStore(path).all(include_replaced=True) if each.name not in names]
    write_token_file(path, [*tokens, *added])
