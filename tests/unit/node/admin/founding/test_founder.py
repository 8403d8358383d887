"""A founder against a dishonest coordinator, and a coordinator against hostile requests."""

import os
from collections.abc import Callable, Iterator
from dataclasses import replace as replace_file
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from anyio.from_thread import BlockingPortal, start_blocking_portal
from click.testing import CliRunner
from msgspec.structs import replace
from support.factories import node_description
from support.ports import free_ports

from cli.main import main
from common.founding import UnsafeGenesis, assemble_genesis
from ledger.codec import encode
from ledger.errors import BadSignature
from ledger.genesis import (
    EnrolledDepartment,
    EnrolmentFile,
    GenesisFile,
    RecordKey,
    ResidentNumber,
    parse_genesis_file,
)
from ledger.signatures import Signer
from node.admin.founding import channel, founder
from node.admin.founding.channel import Request, Response
from node.admin.founding.coordinator import UNEXPECTED_NAMES_SHOWN_MAX, Coordinator
from node.admin.founding.founder import CeremonyFailed, Founder
from node.admin.init import enrol, init_node
from node.admin.recovery_key import RecoveryKey
from node.config import load_config
from node.errors import IdentityInvalid
from node.replication.credentials.identity import identity_for_vault, load_signer
from node.system.listener import bind
from node.system.trusted_time import system_time_ms

SEED = bytes(32)
THIEF = Signer(SEED).public_key
FORGERIES: dict[str, Callable[[EnrolledDepartment], Any]] = {
    "department": lambda own: "hea1th",
    "title": lambda own: "Other",
    "record_keys": lambda own: (*own.record_keys, RecordKey(THIEF, "the node")),
    "nodes": lambda own: (replace(own.nodes[0], tls_key=THIEF),),
    "recovery_key": lambda own: THIEF,
    "translations": lambda own: (("de", "Andere"),),
}
assemble = partial(assemble_genesis, title="Our city", created_ms=1)


def create_node(folder: Path, name: str, **options: Any) -> EnrolmentFile:
    address = "127.0.0.1:1" if name == "health" else "127.0.0.1:2"
    options |= {"title": name, "rpc_address": address, "recovery": RecoveryKey.generate()}
    return init_node(folder / name, department=name, **options)


class Ceremony:
    """The founder health, and a coordinator on a real port that offers whatever a test sets."""

    def __init__(self, folder: Path, portal: BlockingPortal) -> None:
        self.portal = portal
        self.health, self.housing = create_node(folder, "health"), create_node(folder, "housing")
        self.entries = [each.enrolment.department for each in (self.health, self.housing)]
        self.offer = assemble(self.entries)
        self.requests: list[Request] = []
        [self.port] = free_ports(1)
        self.address = f"127.0.0.1:{self.port}"
        config = load_config(folder / "health/node.toml")
        self.founder = Founder(config, self.health, self.address, portal=portal, notify=print)

    def handle(self, request: Request, _source: str) -> Response:
        self.requests.append(request)
        return Response(genesis=self.offer.to_json())


@pytest.fixture
def ceremony(tmp_path: Path) -> Iterator[Ceremony]:
    with start_blocking_portal() as portal:
        made = Ceremony(tmp_path, portal)
        port = bind("peers", "127.0.0.1", made.port, setting="")
        with portal.wrap_async_context_manager(
            channel.listen(port, SEED, made.handle, timeout_s=60)
        ):
            yield made


@pytest.mark.parametrize("field", EnrolledDepartment.__struct_fields__)
def test_changed_entry_is_signed_neither_online_nor_by_email(
    ceremony: Ceremony, tmp_path: Path, field: str
) -> None:
    own, other = ceremony.entries
    ceremony.offer = assemble([replace(own, **{field: FORGERIES[field](own)}), other])
    with pytest.raises(UnsafeGenesis, match="exactly as in its enrolment"):
        ceremony.founder.enrol()
    path = tmp_path / "genesis.json"
    path.write_bytes(ceremony.offer.to_json())
    command = ["consortium", "sign", str(path), f"--keys={tmp_path}/health/keys"]
    options = ["--department=health", "--fingerprint", ceremony.offer.fingerprint]
    output = CliRunner().invoke(main, command + options).output
    assert ("no department health" if field == "department" else "Do not sign") in output
    assert not (tmp_path / "health.genesis.json").exists()


@pytest.mark.parametrize(("nodes", "error"), [(6, "6 of 7 voters"), (1, "the same address")])
def test_unsafe_nodes_are_signed_neither_online_nor_by_email(
    ceremony: Ceremony, tmp_path: Path, nodes: int, error: str
) -> None:
    own, other = ceremony.entries
    added = [
        replace(node_description("housing", n), rpc_address=f"LOCALHOST:{nodes + n}")
        for n in range(nodes)
    ]
    genesis = replace(
        ceremony.offer.genesis,
        departments=(own, replace(other, nodes=tuple(added))),
        voters=tuple(sorted(node.node_id for node in (*own.nodes, *added))),
    )
    ceremony.offer = GenesisFile(genesis, encode(genesis), ())
    with pytest.raises(UnsafeGenesis, match=error):
        ceremony.founder.enrol()
    path = tmp_path / "genesis.json"
    path.write_bytes(ceremony.offer.to_json())
    command = ["consortium", "sign", str(path), f"--keys={tmp_path}/health/keys"]
    options = ["--department=health", "--fingerprint", ceremony.offer.fingerprint]
    assert error in CliRunner().invoke(main, command + options).output
    assert not (tmp_path / "health.genesis.json").exists()


def test_genesis_from_the_future_or_with_a_predecessor_is_refused(ceremony: Ceremony) -> None:
    ceremony.offer = replace_file(ceremony.offer, predecessor=ceremony.offer)
    with pytest.raises(UnsafeGenesis, match="continues another ledger"):
        ceremony.founder.enrol()
    ceremony.offer = assemble(ceremony.entries, created_ms=system_time_ms() + 3_600_000)
    with pytest.raises(UnsafeGenesis, match="this machine's clock"):
        ceremony.founder.enrol()


def test_only_the_confirmed_genesis_with_valid_signatures_is_saved(
    ceremony: Ceremony, tmp_path: Path
) -> None:
    confirmed = ceremony.founder.enrol()
    assert [request.signature for request in ceremony.requests] == [None]
    signer = load_signer(tmp_path / "housing/keys/record.key")
    ceremony.offer = assemble(ceremony.entries, title="Another").signed("housing", signer)
    with pytest.raises(CeremonyFailed, match="replaced the genesis"):
        ceremony.founder.sign(confirmed)
    assert not any(request.signature for request in ceremony.requests)
    ceremony.offer = replace_file(confirmed, signatures=ceremony.offer.signatures)
    with pytest.raises(BadSignature):
        ceremony.founder.sign(confirmed)
    assert not (tmp_path / "health/genesis.json").exists()
    ceremony.offer = assemble(ceremony.entries, title="Another")
    with pytest.raises(CeremonyFailed, match="replaced the genesis that you signed"):
        ceremony.founder.enrol()


def test_coordinator_cannot_display_a_fingerprint_of_its_choice(
    ceremony: Ceremony, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake = f"fingerprint: {ceremony.offer.fingerprint}"
    ceremony.offer = assemble(ceremony.entries, title=fake)
    with pytest.raises(UnsafeGenesis, match="mistaken for a fingerprint"):
        ceremony.founder.enrol()
    monkeypatch.setattr(GenesisFile, "to_json", lambda _: f'{{"{fake}": 1}}'.encode())
    with pytest.raises(UnsafeGenesis, match="malformed") as error:
        ceremony.founder.enrol()
    assert fake not in str(error.value)


def test_resident_number_cannot_imitate_a_fingerprint(ceremony: Ceremony) -> None:
    groups = tuple(str(number) for number in range(12345, 12357))
    for number in (
        ResidentNumber(" ".join(groups), ("A",)),
        ResidentNumber("ID", ("A",), (("nl", " ".join(groups)),)),
        ResidentNumber("fingerprint", groups),
        ResidentNumber("fingerprint", ("".join(f"[{group}]" for group in groups),)),
    ):
        ceremony.offer = assemble(ceremony.entries, resident_number=number)
        with pytest.raises(UnsafeGenesis, match="mistaken for a fingerprint"):
            ceremony.founder.enrol()


def test_many_patterns_are_not_mistaken_for_a_fingerprint(ceremony: Ceremony) -> None:
    number = ResidentNumber("ID", tuple(f"[1-9][0-9]{{{count}}}" for count in range(5, 21)))
    ceremony.offer = assemble(ceremony.entries, resident_number=number)
    assert ceremony.founder.enrol().genesis.resident_number == number


def test_founder_refuses_a_second_spelling(ceremony: Ceremony) -> None:
    ceremony.offer = assemble(ceremony.entries, resident_number=ResidentNumber("ID", ("[Xx]",)))
    with pytest.raises(UnsafeGenesis, match="two spellings"):
        ceremony.founder.enrol()


def test_incomplete_keys_of_a_killed_founder_are_replaced(tmp_path: Path) -> None:
    (tmp_path / "health/keys").mkdir(parents=True)
    (tmp_path / "health/keys/checkpoint.key").touch()
    [node] = create_node(tmp_path, "health", resume=True).enrolment.department.nodes
    assert load_signer(tmp_path / "health/keys/checkpoint.key").public_key == node.node_id


def test_founder_gives_up_at_the_deadline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(founder, "CEREMONY_TIMEOUT_S", 0.1)
    with start_blocking_portal() as portal, pytest.raises(CeremonyFailed, match="took more than"):
        Ceremony(tmp_path, portal).founder.enrol()


def test_oversized_request_is_dropped(ceremony: Ceremony) -> None:
    request = Request(os.urandom(channel.REQUEST_BYTES_MAX))
    with pytest.raises(ConnectionError):
        ceremony.portal.call(channel.send_request, ceremony.address, SEED, request)
    assert ceremony.requests == []


def test_connection_test_requires_the_founders_own_key(ceremony: Ceremony) -> None:
    node = replace(ceremony.entries[1].nodes[0], rpc_address=ceremony.address)
    find_error = partial(ceremony.portal.call, channel.find_connection_error)
    assert find_error(replace(node, tls_key=THIEF), SEED) is None
    assert "key" in str(find_error(node, SEED))
    assert "resolved" in str(find_error(replace(node, rpc_address="a..b:99999"), SEED))


def test_coordinator_distributes_signatures_only_after_saving(
    ceremony: Ceremony, tmp_path: Path
) -> None:
    coordinator = Coordinator(ceremony.entries[1], ["health"], assemble=assemble, notify=print)

    def signed_request(file: EnrolmentFile) -> Request:
        name = file.enrolment.department.department
        signed = ceremony.offer.signed(name, load_signer(tmp_path / name / "keys/record.key"))
        return Request(file.to_json(), signed.signatures[0])

    def genesis_in(response: Response) -> GenesisFile:
        return parse_genesis_file(response.genesis or b"")

    health, housing = signed_request(ceremony.health), signed_request(ceremony.housing)
    coordinator.handle(health, "")
    coordinator.handle_own(housing)
    for request in (health, housing):
        assert genesis_in(coordinator.handle(request, "")).signatures == ()
    coordinator.distribute(genesis_in(coordinator.handle_own(housing)))
    assert genesis_in(coordinator.handle(health, "")).signatures_missing == 0


def test_flood_of_unexpected_names_does_not_hide_an_impostor(ceremony: Ceremony) -> None:
    shown: list[str] = []
    coordinator = Coordinator(
        ceremony.entries[1], ["health"], assemble=assemble, notify=shown.append
    )
    identity = identity_for_vault(SEED)
    for name in (*(f"outsider-{number}" for number in range(50)), "housing"):
        file = enrol(identity, ledger_id=SEED, department=name, title=name, rpc_address="a:1")
        assert coordinator.handle(Request(file.to_json()), "192.0.2.1").refusal is not None
    assert len(shown) == UNEXPECTED_NAMES_SHOWN_MAX + 1 and "refused housing" in shown[-1]


def test_founder_that_was_killed_before_writing_its_configuration_keeps_its_keys(
    tmp_path: Path,
) -> None:
    config = tmp_path / "health/node.toml"
    was_complete: list[bool] = []
    first = create_node(
        tmp_path, "health", show_recovery_key=lambda: was_complete.append(config.exists())
    )
    assert was_complete == [False]
    config.unlink()
    second = create_node(tmp_path, "health", resume=True)
    assert second.enrolment.department.nodes == first.enrolment.department.nodes

    config.rename(config.with_name("genesis.json"))  # a member that has lost its configuration
    with pytest.raises(IdentityInvalid, match="already contains keys"):
        create_node(tmp_path, "health", resume=True)
