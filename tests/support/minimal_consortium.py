"""A consortium without sources or grants, and sample records to submit to it."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path

from contracts.catalogue import DatasetOffer, Description, Field
from ledger.codec import encode
from ledger.genesis import FounderSignature, Genesis, GenesisFile
from ledger.statements import genesis_statement
from node.admin.init import init_node
from node.admin.server.wiring import run_node
from node.config import load_config
from node.replication.credentials.identity import load_identity
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica import ports
from node.web.handlers.context import DepartmentContext
from node.web.tokens import Token
from support.ports import free_ports

STEWARD = Token("desk", "steward", "", 2**62)
OFFER = DatasetOffer("homes", "internal", "open", False)
DOCUMENT = encode(Description("Homes", "", (Field("id", "text", "number"),), None))
DRAFT = UnsignedRecord("dataset.publish", OFFER, STEWARD.name, document=DOCUMENT)


def create_configs(folder: Path, *departments: str, voter_count: int | None = None) -> list[Path]:
    """Create a consortium with one node per department, and return the configuration paths.

    Args:
        voter_count: How many departments, from the first, are voters. By default all are.
    """
    enrolled = []
    for department in departments:
        rpc, http = (f"127.0.0.1:{port}" for port in free_ports(2))
        made = init_node(
            folder / department,
            department=department,
            title=department.title(),
            rpc_address=rpc,
            rpc_listen=rpc,
            http_listen=http,
        )
        enrolled.append(made.enrolment.department)
    voters = tuple(sorted(entry.nodes[0].node_id for entry in enrolled[:voter_count]))
    genesis = Genesis(1, "A small consortium", 1, tuple(enrolled), voters, ())
    data = encode(genesis)
    statement = genesis_statement(sha256(data).digest())
    signatures = []
    for department in departments:
        identity = load_identity(folder / department / "keys")
        signature = identity.sign_record(statement)
        signatures.append(FounderSignature(department, identity.record_key, signature))
    file = GenesisFile(genesis, data, tuple(signatures)).to_json()
    for department in departments:
        (folder / department / "genesis.json").write_bytes(file)
    return [folder / department / "node.toml" for department in departments]


@asynccontextmanager
async def single_node(folder: Path) -> AsyncIterator[DepartmentContext]:
    (configuration,) = create_configs(folder, "housing")
    async with run_node(load_config(configuration)) as department:
        await department.node.wait_until_caught_up()
        yield department


async def write_records(department: DepartmentContext, count: int) -> int:
    """Write `count` certified records, and return the height of the last one."""
    height = 0
    for number in range(count):
        offer = DatasetOffer(f"homes-{number}", "internal", "open", False)
        draft = UnsignedRecord(DRAFT.kind, offer, STEWARD.name, document=DOCUMENT)
        raw = department.signer.build(draft).to_bytes()
        outcome = await department.node.submit(raw, wait="certified", timeout_s=20)
        assert isinstance(outcome, ports.Accepted), outcome
        height = outcome.height
    return height
