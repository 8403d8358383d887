"""Proof files that show that a named query's result is complete. Performs no I/O.

Completeness follows from the list heads in the certified state. For the queries about who read a
dataset or a field, the files are:

    grants.json                all grants on the dataset
    receipts-<grant id>.json   all receipts under one of those grants
    record-<record id>.json    the request that lists the fields of one version of a grant

Each amendment creates a version. The receipts proof includes the grant's state, which counts the
amendments, so a missing version is detectable. Times in the result are block times, which the
proofs do not contain. For the `timeline` and `emergencies` queries, the files are:

    timeline.json              every record about a grant
    record-<record id>.json    an inquiry about the grant, or a denial not by its provider
    emergencies.json           every grant that began as an emergency

The state has no lists that could prove other queries complete.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from audit.proofs.build import Prover, Unprovable
from audit.proofs.verify import check_proof
from ledger.genesis import GenesisFile

GRANTS_MAX = 10_000
"""Maximum number of grants on a dataset to build proofs for. Each needs at least one file."""

_GRANT_RECORDS_SQL = """
SELECT record_id, kind, department
FROM record_grants JOIN records USING (record_id) WHERE grant_id = $grant"""

_DATASET_GRANTS_SQL = "SELECT grant_id FROM grants WHERE dataset = $dataset"

_RECEIPT_LINES_SQL = """
SELECT grant_id, lines.record_id FROM receipt_lines lines JOIN grants USING (grant_id)
WHERE dataset = $dataset ORDER BY leaf_index, line"""

_GRANT_VERSIONS_SQL = """
SELECT record_id FROM grant_versions JOIN grants USING (grant_id) WHERE dataset = $dataset
UNION ALL
SELECT record_id FROM records JOIN record_grants USING (record_id) JOIN grants USING (grant_id)
WHERE dataset = $dataset AND kind = 'grant.approve' ORDER BY record_id"""
"""Selects the request of every grant version, and the approvals, which may be partial."""

_MISMATCH_REMEDY = (
    "The query result and the proofs disagree. Run `concordat audit verify` on the ledger."
)


QueryRunner = Callable[[str, Mapping[str, str | int]], Sequence[tuple[Any, ...]]]
"""Runs an SQL query with parameters over a ledger's tables, and returns the rows."""


def build_completeness_proofs(
    name: str,
    prover: Prover,
    genesis: GenesisFile,
    run_query: QueryRunner,
    parameters: Mapping[str, str | int],
) -> Iterator[tuple[str, bytes]]:
    """Yield the names and contents of the files that prove a named query's result complete.

    Args:
        name: The name of the query.
        run_query: Queries the ledger's tables as of the prover's certificate.

    Raises:
        Unprovable: A proof cannot be built, or it disagrees with the tables.
    """
    yield "voters.json", prover.voters()
    match name:
        case "timeline":
            yield from _prove_timeline(prover, genesis, run_query, str(parameters["grant"]))
        case "emergencies":
            yield from _prove_emergencies(prover, genesis, run_query)
        case _:
            yield from _prove_readers(prover, genesis, run_query, str(parameters["dataset"]))


def _prove_timeline(
    prover: Prover, genesis: GenesisFile, run_query: QueryRunner, grant_id: str
) -> Iterator[tuple[str, bytes]]:
    data = prover.timeline(bytes.fromhex(grant_id))
    facts = check_proof(data, genesis, prover.voters()).facts
    proved = [entry["record_id"] for entry in facts["records"]]
    queried = {
        record_id: details
        for record_id, *details in run_query(_GRANT_RECORDS_SQL, {"grant": grant_id})
    }
    not_in_proof = set(queried).difference(proved)
    proved_separately = {
        record_id
        for record_id, (kind, department) in queried.items()
        if kind == "inquiry.open"
        or (kind == "exchange.denials" and department != facts["request"]["provider"])
    }
    mismatched = sorted(not_in_proof - proved_separately or set(proved).difference(queried))
    if mismatched:
        details = " ".join(queried.get(mismatched[0], ["not in the tables"]))
        raise Unprovable(
            f"the proof and the tables disagree on record {mismatched[0]} ({details}) of grant "
            f"{grant_id}",
            _MISMATCH_REMEDY,
        )
    yield "timeline.json", data
    for record_id in sorted(not_in_proof):
        yield f"record-{record_id}.json", prover.record(bytes.fromhex(record_id))


def _prove_emergencies(
    prover: Prover, genesis: GenesisFile, run_query: QueryRunner
) -> Iterator[tuple[str, bytes]]:
    data = prover.emergencies()
    facts = check_proof(data, genesis, prover.voters()).facts
    queried = {
        grant_id for (grant_id,) in run_query("SELECT grant_id FROM grants WHERE emergency", {})
    }
    if {entry["grant_id"] for entry in facts["grants"]} != queried:
        raise Unprovable(
            "the emergencies in the tables differ from the proved ones", _MISMATCH_REMEDY
        )
    yield "emergencies.json", data


def _prove_readers(
    prover: Prover, genesis: GenesisFile, run_query: QueryRunner, dataset: str
) -> Iterator[tuple[str, bytes]]:
    publisher, _, name = dataset.partition("/")
    voters = prover.voters()

    def facts(data: bytes) -> dict[str, Any]:
        return check_proof(data, genesis, voters).facts

    grants_proof = prover.grants(publisher, name)
    ids = [entry["grant_id"] for entry in facts(grants_proof)["grants"]]
    parameters = {"dataset": dataset}
    if set(ids) != {grant_id for (grant_id,) in run_query(_DATASET_GRANTS_SQL, parameters)}:
        raise Unprovable(f"the grants on {dataset} differ from the proved ones", _MISMATCH_REMEDY)
    if len(ids) > GRANTS_MAX:
        raise Unprovable(
            f"{dataset} has {len(ids)} grants, but at most {GRANTS_MAX} can be proved at once",
            "Prove individual grants with `concordat audit prove receipts`.",
        )
    yield "grants.json", grants_proof
    lines: dict[str, list[str]] = {grant_id: [] for grant_id in ids}
    for grant_id, record_id in run_query(_RECEIPT_LINES_SQL, parameters):
        lines[grant_id].append(record_id)
    for grant_id in ids:
        data = prover.receipts(bytes.fromhex(grant_id))
        if [entry["record_id"] for entry in facts(data)["records"]] != lines[grant_id]:
            raise Unprovable(
                f"the receipts of grant {grant_id} differ from the proved ones", _MISMATCH_REMEDY
            )
        yield f"receipts-{grant_id}.json", data
    for (record_id,) in run_query(_GRANT_VERSIONS_SQL, parameters):
        yield f"record-{record_id}.json", prover.record(bytes.fromhex(record_id))
