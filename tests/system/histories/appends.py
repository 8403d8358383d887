"""Checks an append-only list: each append occurs once, in an order consistent with real time.

The final order comes from any node's ledger after the run, so no search is needed. It is compared
with what the clients observed:

- An acknowledged append occurs exactly once, and a refused append does not occur.
- An append that ended before another started precedes it.
- A read returns a slice of the list. It includes everything acknowledged before it started
  and nothing requested after it ended. No later read returns less.
"""

from collections.abc import Iterable, Sequence
from itertools import pairwise

from system.histories.operations import Operation


def find_list_violations(history: Iterable[Operation], final: Sequence[str]) -> list[str]:
    """Return a description of each violation. `final` lists the values in ledger order."""
    operations = list(history)
    appends = {each.args["value"]: each for each in operations if each.op == "append"}
    reads = [each for each in operations if each.op == "read-list" and each.is_ok]
    positions = {value: number for number, value in enumerate(final)}
    violations = [] if len(positions) == len(final) else ["a value is in the list twice"]
    violations += [f"{value} was never appended" for value in final if value not in appends]
    for value, append in appends.items():
        if append.is_ok and value not in positions:
            violations.append(f"{value} was acknowledged and is not in the list")
        if "refused" in append.result and value in positions:
            violations.append(f"{value} was refused and is in the list")
    if violations:
        return violations
    ordered = [appends[value] for value in final]
    return (
        _check_leaf_order(ordered)
        + _check_real_time_order(ordered)
        + [fault for read in reads for fault in _check_read_content(read, final)]
        + _check_read_freshness(reads, ordered)
        + _check_monotonic_reads(reads)
    )


def _check_leaf_order(ordered: Sequence[Operation]) -> list[str]:
    """Check that the acknowledged leaf indices increase along the list."""
    acknowledged = [each for each in ordered if each.is_ok]
    return [
        f"{after.args['value']} follows {before.args['value']} at a lower leaf"
        for before, after in pairwise(acknowledged)
        if after.result["ok"] <= before.result["ok"]
    ]


def _check_real_time_order(ordered: Sequence[Operation]) -> list[str]:
    """Check that an append that ended before another started also precedes it."""
    violations: list[str] = []
    first_end: Operation | None = None
    for each in reversed(ordered):
        if first_end is not None and first_end.end_ns < each.start_ns:
            before, after = first_end.args["value"], each.args["value"]
            violations.append(f"{before} ended before {after} started, and follows it")
        if each.is_ok and (first_end is None or each.end_ns < first_end.end_ns):
            first_end = each
    return violations


def _check_read_content(read: Operation, final: Sequence[str]) -> list[str]:
    start, values = read.args["from"], read.result["ok"]["values"]
    if list(final[start : start + len(values)]) == values:
        return []
    return [f"client {read.client} read from {start} values that were never in the list"]


def _end_position(read: Operation) -> int:
    length = len(read.result["ok"]["values"])
    return int(read.args["from"]) + length


def _check_read_freshness(reads: Sequence[Operation], ordered: Sequence[Operation]) -> list[str]:
    """Check that a read to the end has all earlier acknowledged appends and no future ones."""
    violations: list[str] = []
    ended = sorted((each.end_ns, number) for number, each in enumerate(ordered) if each.is_ok)
    latest_start: list[int] = []
    for each in ordered:
        latest_start.append(max(each.start_ns, latest_start[-1] if latest_start else 0))
    minimum, done = 0, 0
    for read in sorted(reads, key=lambda each: each.start_ns):
        while done < len(ended) and ended[done][0] < read.start_ns:
            minimum = max(minimum, ended[done][1] + 1)
            done += 1
        reach = _end_position(read)
        if not read.result["ok"]["more"] and reach < minimum:
            violations.append(
                f"client {read.client} read {reach} values when {minimum} were acknowledged"
            )
        if reach and latest_start[reach - 1] > read.end_ns:
            violations.append(f"client {read.client} read a value before it was appended")
    return violations


def _check_monotonic_reads(reads: Sequence[Operation]) -> list[str]:
    """Check that a read to the end reaches at least as far as any read that ended before it
    started.
    """
    violations: list[str] = []
    by_end = sorted(reads, key=lambda each: each.end_ns)
    minimum, done = 0, 0
    for read in sorted(reads, key=lambda each: each.start_ns):
        while done < len(by_end) and by_end[done].end_ns < read.start_ns:
            minimum = max(minimum, _end_position(by_end[done]))
            done += 1
        if not read.result["ok"]["more"] and _end_position(read) < minimum:
            violations.append(
                f"client {read.client} read {_end_position(read)} values after {minimum} were seen"
            )
    return violations
