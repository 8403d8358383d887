"""`concordat consortium` commands that assemble, show and sign a genesis."""

import json
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner
from support.factories import START_MS, InMemoryConsortium, joining_enrolment

from cli.main import main
from contracts.consortium import genesis_state, get_member
from contracts.state import department_key
from contracts.successor_ledger import build_successor_genesis
from ledger.checkpoints import Certificate, Checkpoint, Cosignature, cosignature_message
from ledger.codec import encode
from ledger.genesis import GenesisFile, parse_genesis_file
from node.admin.commands import main as concordat_node
from node.admin.init import init_node
from node.config import load_config

NO_LEDGER = bytes(32)


def founded(folder: Path, count: int, *more: str) -> str:
    """Run `assemble` for the given number of departments, all of them voters."""
    for number in range(count):
        file = joining_enrolment(NO_LEDGER, f"department-{number}", host=f"host-{number}")
        (folder / f"{number}.json").write_bytes(file.to_json())
    enrolled = [str(folder / f"{number}.json") for number in range(count)]
    made = ["consortium", "assemble", *enrolled, "--title", "A city", "-o", str(folder / "g.json")]
    done = CliRunner().invoke(main, [*made, *more])
    assert done.exit_code == 0, done.output
    return " ".join(done.output.replace("│", " ").split())


@pytest.mark.parametrize(
    ("voters", "byzantine_voters", "row", "warned"),
    [
        (3, 0, "2 of 3 1 0 this genesis", False),
        (3, 1, "3 of 3 0 2 this genesis", True),
        (4, 1, "3 of 4 1 1 this genesis", False),
        (5, 1, "4 of 5 1 2 this genesis", False),
    ],
)
def test_founders_see_certificate_quorum_before_signing(
    tmp_path: Path, voters: int, byzantine_voters: int, row: str, warned: bool
) -> None:
    said = founded(tmp_path, voters, "--set", f"byzantine-voters={byzantine_voters}")
    assert row in said
    assert ("Every voter must sign." in said) is warned
    assert ("With 4 voters, one may be lost." in said) is warned
    shown = CliRunner().invoke(main, ["consortium", "show", str(tmp_path / "g.json")]).output
    assert row in " ".join(shown.replace("│", " ").split())
    done = CliRunner().invoke(
        main, ["consortium", "show", str(tmp_path / "g.json"), "--format=json"]
    )
    assert json.loads(done.output)["signatures_needed"] == int(row[0])


def test_founders_see_the_resident_number(tmp_path: Path) -> None:
    options = ("--resident-number=ID", "--number-pattern=[a-z]{9}", "--number-translation=nl=BSN")
    line = "resident number: ID / BSN, matching [a-z]{9}"
    assert line in founded(tmp_path, 1, *options)
    for command in (["show"], ["sign", "--keys=keys", "--department=department-0"]):
        assert (
            line
            in CliRunner().invoke(main, ["consortium", *command, str(tmp_path / "g.json")]).output
        )


def test_founders_see_that_there_is_no_resident_number(tmp_path: Path) -> None:
    assert "resident number: none." in founded(tmp_path, 1)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("--resident-number=ID", "needs a title and 1 to 16"),
        ("--resident-number= --number-pattern=1", "needs a title and 1 to 16"),
        ("--number-pattern=[0-9]{9}", "Also pass a title"),
        ("--resident-number=ID --number-pattern=[0-9]+", "is invalid"),
        ("--resident-number=ID --number-pattern=[0-9Xx]", "two spellings"),
    ],
)
def test_invalid_resident_number_is_rejected(tmp_path: Path, options: str, error: str) -> None:
    with pytest.raises(AssertionError, match=error):
        founded(tmp_path, 1, *options.split())


def test_genesis_in_which_all_voters_may_be_byzantine_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(AssertionError, match="byzantine-voters = 3 needs more than 3 voters"):
        founded(tmp_path, 3, "--set", "byzantine-voters=3")
    assert not (tmp_path / "g.json").exists()


def test_founders_sign_separate_files_and_merge_adds_new_signatures(tmp_path: Path) -> None:
    names = ("health", "housing")
    for name in names:
        init_node(
            tmp_path / name,
            department=name,
            title=name,
            rpc_address=f"{name}.example:7400",
            http_listen="127.0.0.1:8400",
        )
    genesis = tmp_path / "genesis.json"

    def founding(*arguments: str) -> str:
        done = CliRunner().invoke(main, ["consortium", *arguments])
        return " ".join([str(done.exit_code), *done.output.split()])

    enrolled = [str(tmp_path / name / f"{name}.enrolment.json") for name in names]
    assert founding("assemble", *enrolled, "--title", "Two", "-o", str(genesis)).startswith("0")
    told = founding("assemble", *enrolled, enrolled[0], "--title", "x", "-o", str(tmp_path / "x"))
    assert "health was given twice" in told
    told = founding("assemble", *enrolled, "--title", "Two", "-o", str(genesis))
    assert "choose another name with -o" in told
    told = founding("assemble", str(genesis), "--title", "x", "-o", str(tmp_path / "x"))
    assert "of the kind `genesis`" in told and "--help" in told
    assert "of the kind `enrolment`" in founding("show", enrolled[0])
    fingerprint = parse_genesis_file(genesis.read_bytes()).fingerprint
    keys = ("--keys", str(tmp_path / "health" / "keys"), "--department", "health")
    assert "or pass --fingerprint" in founding("sign", str(genesis), *keys), "a script has no one"
    told = founding("sign", str(genesis), *keys[:-1], "huosing", "--fingerprint", fingerprint)
    assert "has no department huosing" in told and "Did you mean housing?" in told
    for name in names:
        options = ("--keys", str(tmp_path / name / "keys"), "--department", name)
        told = founding("sign", str(genesis), *options, "--fingerprint", fingerprint)
        assert f"signed by {name}; missing: {', '.join({*names} - {name})}" in told
    for name, missing in zip(names, ("housing", "nobody"), strict=True):
        told = founding("merge", str(tmp_path / f"{name}.genesis.json"), "-o", str(genesis))
        assert f"missing: {missing}" in told
        assert ("next to its node.toml" in told) is (missing == "nobody")
        assert ("merge again" in told) is (missing != "nobody")
    parse_genesis_file(genesis.read_bytes()).check()
    other = tmp_path / "other.json"
    founding("assemble", *enrolled, "--title", "Another", "-o", str(other))
    before = genesis.read_bytes()
    assert "different genesis files" in founding("merge", str(other), "-o", str(genesis))
    assert genesis.read_bytes() == before


def test_only_department_without_node_signs_successor_genesis_here(tmp_path: Path) -> None:
    city = InMemoryConsortium()
    guest, housed = city.departments[:2]
    state = genesis_state(city.genesis_file.genesis)
    known = get_member(state, guest)
    assert known is not None
    state |= {department_key(guest): encode(msgspec.structs.replace(known, nodes=()))}
    end, key = Checkpoint(city.ledger_id, 9, 20, bytes(32)), city.checkpoint_signer(housed)
    signature = Cosignature(key.public_key, 1, key.sign(cosignature_message(end, 1)))
    first, second = (
        build_successor_genesis(
            city.genesis_file,
            state,
            Certificate.of(end, [signature]),
            voters=city.node_ids[1:],
            created_ms=START_MS + later_ms,
        )
        for later_ms in (1, 2)
    )
    keys, path = tmp_path / "own" / "keys", tmp_path / "draft.json"
    keys.mkdir(parents=True)
    (keys / "record.key").touch(mode=0o600)
    seed = sha256(f"concordat test key {guest}/records".encode())
    (keys / "record.key").write_text(seed.hexdigest())

    def signing(file: GenesisFile, name: str) -> str:
        path.write_bytes(file.to_json())
        options = ("--keys", str(keys), "--department", name, "--fingerprint", file.fingerprint)
        done = CliRunner().invoke(main, ["consortium", "sign", str(path), *options])
        return " ".join(done.output.split())

    assert "`concordat-node recover-ledger draft.json`" in signing(first, housed)
    told = signing(first, guest)
    assert "missing: 2 more, from any other departments" in told and "merge" not in told
    assert f"concordat-node recover-ledger {guest}.genesis.json" in told
    kept = keys.with_name(f"{guest}.successor.json")
    both = parse_genesis_file(kept.read_bytes()).merged(
        [first.signed(housed, city.record_signer(housed))]
    )
    kept.write_bytes(both.to_json())
    signing(first, guest)
    assert parse_genesis_file(kept.read_bytes()) == both, "signing again keeps all signatures"
    assert "signed another successor ledger" in signing(second, guest)


@pytest.mark.parametrize(
    ("address", "listens"),
    [
        ("housing.example:7401", "[::]:7401"),
        ("127.0.0.1:7402", "127.0.0.1:7402"),
        ("localhost:7403", "127.0.0.1:7403"),
        ("[2001:db8::1]:7404", "[::]:7404"),
    ],
)
def test_node_listens_on_advertised_port(tmp_path: Path, address: str, listens: str) -> None:
    options = ["--department", "housing", "--title", "Housing", "--rpc-address", address]
    done = CliRunner().invoke(concordat_node, ["init", str(tmp_path / "node"), *options])
    assert done.exit_code == 0 and "send housing.enrolment.json" in done.output
    assert load_config(tmp_path / "node" / "node.toml").rpc.listen == listens


def test_genesis_has_translations_of_titles(tmp_path: Path) -> None:
    arguments = ["init", str(tmp_path), "--department", "housing", "--title", "Housing"]
    arguments += ["--rpc-address", "127.0.0.1:7400", "--translation", "zh-Hans=住房局"]
    for invalid in ("de", "DE=Wohnen", "zh-Hans=住建局"):
        done = CliRunner().invoke(concordat_node, [*arguments, "--translation", invalid])
        assert done.exit_code == 2 and "--translation" in done.output
    done = CliRunner().invoke(concordat_node, [*arguments, "--translation", "de=Wohnen"])
    assert done.exit_code == 0, done.output
    founded(tmp_path, 0, str(tmp_path / "housing.enrolment.json"), "--translation", "zh=城市")
    genesis = parse_genesis_file((tmp_path / "g.json").read_bytes()).genesis
    member = get_member(genesis_state(genesis), "housing")
    assert genesis.translations == (("zh", "城市"),)
    assert member is not None and member.translations == (("de", "Wohnen"), ("zh-Hans", "住房局"))


def test_signer_sees_addresses_and_voters_before_the_prompt(tmp_path: Path) -> None:
    founded(tmp_path, 3, "--voter=department-0", "--voter=department-1")
    command = ["consortium", "sign", f"{tmp_path}/g.json", "--keys=k", "--department=department-0"]
    shown = CliRunner().invoke(main, command).output.partition("Fingerprint received")[0]
    assert "host-1:7000 │ 1" in shown and "host-2:7000 │ 0" in shown


@pytest.mark.parametrize(
    ("option", "error"),
    [("--voter=department-0", "would control"), ("--title=a\u202eb", "title: it contains U.202E")],
)
def test_unsafe_genesis_is_not_assembled(tmp_path: Path, option: str, error: str) -> None:
    with pytest.raises(AssertionError, match=error):
        founded(tmp_path, 3, option)
    assert not (tmp_path / "g.json").exists()


def test_node_is_not_created_with_an_override_in_its_title(tmp_path: Path) -> None:
    options = ["--department=housing", "--title=a\u202eb", "--rpc-address=a:1"]
    done = CliRunner().invoke(concordat_node, ["init", str(tmp_path), *options])
    assert "U+202E" in done.output and not list(tmp_path.iterdir())
