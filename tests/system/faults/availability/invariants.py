"""What must be true of a scenario's requests after its fault is repaired.

1. Every response that delivered data has a receipt on the ledger.
2. Every delivered lookup is in its person's log, whichever node served it.
3. No write ran twice, even if the application repeats it, and every confirmed write ran.
"""

import base64
import json
import time
from collections import Counter
from collections.abc import Iterable, Sequence

from support.cluster import Department
from support.write_load import is_retryable

from cli.output import CommandError
from contracts.exchanges import Receipt
from contracts.ledger_reader import read_item
from ledger.attachments import parse_items
from ledger.codec import Decoder
from system.faults.availability.deployment import BYSTANDERS, PROVIDER_NODES, Deployment
from system.faults.availability.traffic import Applications, Sample, select

AccessId = tuple[str, int]
"""A record id, and the index of a receipt in that record."""

LOG_POLLS_MAX = 12
"""Polls of one person's log, a few seconds apart. She may read it 30 times an hour."""

LOG_POLL_INTERVAL_S = 4.0

_RAW_RECORD: Decoder[tuple[bytes, bytes | None]] = Decoder(
    tuple[bytes, bytes | None], what="record", bytes_max=2**24
)


def find_violations(applications: Applications) -> list[str]:
    """Check the three invariants, and return a sentence for each violation."""
    deployment = applications.deployment
    deployment.catch_up()
    violations = _check_writes(applications)
    deployment.catch_up()
    delivered = [x for x in applications.samples if not x.error and x.kind != "my-data"]
    access_ids = _load_access_ids(deployment, {sample.receipt_record for sample in delivered})
    violations += [f"no receipt: {x}" for x in delivered if x.exchange_id not in access_ids]
    lookups = [x for x in select(delivered, "lookup") if x.exchange_id in access_ids]
    for number, (person, samples) in enumerate(_group_by_person(lookups).items()):
        node = PROVIDER_NODES[number % len(PROVIDER_NODES)]
        expected = {access_ids[sample.exchange_id]: sample.exchange_id for sample in samples}
        if missing := _find_unlogged(applications, node, person, expected):
            violations.append(f"{node} omits {len(missing)} of {len(samples)} lookups of {person}")
    return violations


def find_gaps_in_my_data(applications: Applications, samples: Iterable[Sample]) -> list[str]:
    """Check that My data shows each delivered lookup with its case number.

    This waits for the next usage index, so it is done once for many scenarios.
    """
    gaps, polls = [], 1
    lookups = [sample for sample in select(samples, "lookup") if not sample.error]
    for person, expected in _group_by_person(lookups).items():
        while True:
            cases = _read_my_data(applications, person)
            missing = [
                sample for sample in expected if cases.get(sample.exchange_id) != sample.case
            ]
            if not missing or polls == LOG_POLLS_MAX:
                break
            polls += 1
            time.sleep(LOG_POLL_INTERVAL_S)
        if missing:
            listed = sum(sample.exchange_id in cases for sample in missing)
            gaps.append(
                f"of {len(expected)} lookups of {person}, My data omits {len(missing) - listed} "
                f"and has no case number for {listed}"
            )
    return gaps


def _check_writes(applications: Applications) -> list[str]:
    writes = select(applications.samples, "write")
    writes += [applications.write(earlier) for earlier in writes if earlier.error]
    calls = applications.deployment.service.calls
    runs = Counter(json.loads(call.body)["reference"] for call in calls if call.method == "POST")
    return [
        f"ran {runs[write.case]} times: {write}"
        for write in writes
        if runs[write.case] > 1 or (runs[write.case] == 0 and not write.error)
    ]


def _load_access_ids(deployment: Deployment, record_ids: Iterable[str]) -> dict[str, AccessId]:
    """Read receipts at a third party, and return their ids in access logs, by exchange id."""
    auditor, access_ids = deployment[BYSTANDERS[0]].client("auditor"), {}
    for record_id in filter(None, record_ids):
        try:
            raw = base64.b64decode(auditor.get(f"/v1/records/{record_id}")["raw"])
        except CommandError:
            continue  # reported as a missing receipt
        _, attached = _RAW_RECORD.decode(raw)
        for number, item in enumerate(map(read_item, parse_items(attached or b""))):
            if isinstance(item, Receipt):
                access_ids[item.exchange_id.hex()] = (record_id, number)
    return access_ids


def _find_unlogged(
    applications: Applications, node: str, person: str, expected: dict[AccessId, str]
) -> set[str]:
    """Return the exchanges that are neither in a node's recent accesses nor in the usage index."""
    missing = set(expected.values())
    for _ in range(LOG_POLLS_MAX):
        for access in _list_recent_accesses(applications.deployment[node], person):
            record_id, number = access["access_id"][:64], int(access["access_id"][64:], 16)
            missing.discard(expected.get((record_id, number), ""))
        if missing:
            missing.difference_update(_read_my_data(applications, person))
        if not missing:
            break
        time.sleep(LOG_POLL_INTERVAL_S)
    return missing


def _list_recent_accesses(node: Department, person: str) -> list[dict[str, str]]:
    body = {"identifier": person, "reason": "a check"}
    try:
        return list(node.client("auditor").post("/v1/subject-accesses", body)["unindexed"])
    except CommandError as error:
        if not is_retryable(error):  # a restarted node is busy until it has loaded its index
            raise
        return []


def _read_my_data(applications: Applications, person: str) -> dict[str, str | None]:
    """Return the case numbers in a person's access log, by exchange id."""
    entries = applications.fetch_access_log(person).body.get("entries", ())
    return {x["exchange_id"]: entry["case"] for entry in entries for x in entry["receipts"]}


def _group_by_person(samples: Sequence[Sample]) -> dict[str, list[Sample]]:
    groups: dict[str, list[Sample]] = {}
    for sample in samples:
        groups.setdefault(sample.person, []).append(sample)
    return groups
