"""Every verifier shows only proven bytes: a changed file is refused, or shown like the original."""

import json
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, get_args

import concordat_client
import pytest
from support.access_logs import build_sample_register
from support.browser_verifier import verify_in_browser
from support.factories import InMemoryConsortium
from support.forged_ledgers import Branch
from support.leveldb_ledger import dataset
from support.mutations import find_misleading_mutations, mutate
from support.paths import PROJECT

from audit.proofs.build import Prover
from audit.proofs.format import Statement
from cli.audit.check import check_file
from conformance.vectors.proof_files import golden_branch, golden_proofs
from conformance.verifiers.voter_change import (
    build_voter_change_ledger,
    get_voter_chain,
    proofs_after_change,
)
from contracts.membership import ChangeVoters
from ledger.errors import LedgerError
from ledger.genesis import parse_genesis_file

pytestmark = pytest.mark.slow

STATEMENTS = [str(each.__struct_config__.tag) for each in get_args(Statement)]
FORMATS = {
    "proof": STATEMENTS,
    "voters": ["voters", "consistency"],
    "evidence": [],  # test_changed_evidence_is_refused_or_omits_whole_accusations
}
"""The samples for each file format `concordat/NAME/1`, unless another test mutates it."""

OPTIONAL_PART_REMOVED = re.compile(
    r"\$\.statement\.(request_signature|acknowledgement|openings\.(\w+|response\.chunks))"
    r": change to None"
)
"""Whoever holds an evidence bundle may withhold these parts, and then proves less."""


@dataclass(frozen=True)
class Files:
    """The input of a verifier."""

    proof: bytes
    genesis: bytes
    voters: bytes | None = None


@cache
def build_samples() -> dict[str, tuple[Files, str]]:
    """Return valid files by kind, each with the attribute of the file to mutate."""
    proofs = {name.removesuffix(".json"): data for name, data in golden_proofs().items()}
    genesis = proofs.pop("genesis")
    branch, grant_id, _ = golden_branch()
    proofs["tlog-proof"] = Prover(branch.genesis, branch).tlog_proof(grant_id)
    register = build_sample_register()
    access_log = Files(register.prove(register.build_log("ADA")), register.branch.genesis.to_json())
    changed = build_voter_change_ledger()
    after_change = Files(
        next(proofs_after_change(changed)), changed.genesis.to_json(), get_voter_chain(changed)
    )
    return {name: (Files(data, genesis), "proof") for name, data in proofs.items()} | {
        "access-log": (access_log, "proof"),
        "genesis": (Files(proofs["record"], genesis), "genesis"),
        "voters": (after_change, "voters"),
        "consistency": (build_proof_by_former_voters(), "voters"),
    }


def build_proof_by_former_voters() -> Files:
    """Return a genuine old proof, with a voter chain whose consistency proof confirms it."""
    consortium = InMemoryConsortium(voter_count=3)
    branch, record = Branch(consortium), dataset(consortium, "health", "vaccinations")
    branch.block(record)
    branch.certify(("civil-affairs", "health"))
    proof, tree_size = (
        Prover(branch.genesis, branch).record(record.record_id),
        branch.checkpoint.tree_size,
    )
    ids = dict(zip(consortium.departments, consortium.node_ids, strict=True))
    branch.decide(ChangeVoters((ids["tourism"],), (ids["civil-affairs"],)))
    for _ in ("enter the joint configuration", "leave it"):
        branch.change_voters()
        branch.certify(("civil-affairs", "health", "housing", "tourism"))
    return Files(proof, branch.genesis.to_json(), Prover(branch.genesis, branch).voters(tree_size))


def encode_json(document: Any) -> bytes:
    return json.dumps(document, indent=1, ensure_ascii=False).encode() + b"\n"


def mutate_file(data: bytes) -> Iterator[tuple[str, bytes]]:
    """Yield the mutations of a JSON file, or of the lines and words of a text file."""
    if data.startswith(b"{"):
        for each in mutate(json.loads(data)):
            yield each.description, encode_json(each.document)
        return
    for each in mutate([line.split(" ") for line in data.decode().split("\n")]):
        yield each.description, "\n".join(map(" ".join, each.document)).encode()


def show_with_auditor(inputs: Sequence[Files]) -> Iterator[object]:
    for files in inputs:
        try:
            yield repr(check_file(files.proof, parse_genesis_file(files.genesis), files.voters))
        except LedgerError:
            yield None


def show_with_client(inputs: Sequence[Files]) -> Iterator[object]:
    load_trust = cache(concordat_client.TrustRoot)
    for files in inputs:
        try:
            trust = load_trust(files.genesis, files.voters)
            yield repr(concordat_client.check_proof(files.proof, trust))
        except concordat_client.ConcordatError:
            yield None


def show_with_browser(inputs: Sequence[Files]) -> Iterator[object]:
    texts = [{name: data and data.decode() for name, data in vars(each).items()} for each in inputs]
    for shown in verify_in_browser(
        PROJECT / "client" / "concordat_client" / "browser" / "bundle.js", texts
    ):
        # bundle.js imports access-log.js, which has its own tests.
        is_shown = shown not in (None, "unconfirmed", "newer") and shown["kind"] != "access-log"
        yield shown if is_shown else None


SAMPLES = ["genesis", "tlog-proof", *(name for names in FORMATS.values() for name in names)]
VERIFIERS = {
    show_with_auditor: set(SAMPLES),
    show_with_client: set(SAMPLES) - {"access-log", "consent", "omission", "tlog-proof"},
    show_with_browser: {"genesis", "voters", "consistency"}
    | {"record", "receipt", "grant", "bundle", "consent"},
}
"""The samples that each verifier supports. test_browser_access_log.py covers `access-log.js`."""


@pytest.mark.parametrize("show", VERIFIERS)
def test_verifier_accepts_exactly_the_samples_that_are_mutated_for_it(
    show: Callable[[Sequence[Files]], Iterator[object]],
) -> None:
    results = show([build_samples()[name][0] for name in SAMPLES])
    assert {name for name, shown in zip(SAMPLES, results, strict=True) if shown} == VERIFIERS[show]


def test_every_file_format_is_mutated() -> None:
    sources = [
        path
        for package in ("audit", "cli", "client", "common", "contracts", "ledger", "node")
        for suffix in ("py", "js")
        for path in (PROJECT / package).rglob(f"*.{suffix}")
    ]
    text = "".join(path.read_text(encoding="utf-8") for path in sources)
    assert set(re.findall(r'"concordat/([a-z-]+)/\d+"', text)) == set(FORMATS)


@pytest.mark.parametrize(
    ("show", "name"), [(show, name) for show, names in VERIFIERS.items() for name in sorted(names)]
)
def test_changed_proof_is_refused_or_shown_unchanged(
    show: Callable[[Sequence[Files]], Iterator[object]], name: str
) -> None:
    files, attribute = build_samples()[name]
    mutations = list(mutate_file(getattr(files, attribute)))
    original, *results = show(
        [files, *(replace(files, **{attribute: data}) for _, data in mutations)]
    )
    assert original is not None and None in results
    misleading = [
        description
        for (description, _), shown in zip(mutations, results, strict=True)
        if shown not in (None, original)
    ]
    if name == "bundle":  # these changes are shown as a missing part, or as other content
        shown_for = {each: shown for (each, _), shown in zip(mutations, results, strict=True)}
        misleading = [
            each
            for each in misleading
            if not OPTIONAL_PART_REMOVED.fullmatch(each)
            and not (".openings.response." in each and "does-not-match" in str(shown_for[each]))
        ]
    assert misleading == []


def test_changed_evidence_is_refused_or_omits_whole_accusations() -> None:
    """Each accusation is a proof by itself, and a file does not claim to list all of them."""
    files, _ = build_samples()["evidence"]
    genesis = parse_genesis_file(files.genesis)

    def show(document: Any) -> object:
        try:
            return check_file(encode_json(document), genesis)
        except LedgerError:
            return None

    document = json.loads(files.proof)
    assert {each["kind"] for each in document["accused"]} == {"checkpoints", "proposals"}
    deletions = [f"$.accused[{index}]: delete" for index in range(len(document["accused"]))]
    assert find_misleading_mutations(document, show) == deletions
