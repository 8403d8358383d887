"""A linearizability checker for registers: Wing and Gong's search with Lowe's memoization.

An operation takes effect at one instant between its start and its end. A pending operation may be
linearized next if no other pending operation ended before it started. A read must also return the
register's current value. The register is linearizable if the search gets through all operations
with a known outcome. Operations with an unknown outcome may be omitted.

Two optimizations keep the search short without changing the result. A matching read is linearized
immediately, because it does not change the register. A write with an unknown outcome is dropped if
its value was never read.

Sources: Wing and Gong, "Testing and verifying concurrent objects" (1993); Lowe, "Testing for
linearizability" (2017).
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from system.histories.operations import Operation

STATES_MAX = 2_000_000
"""Maximum number of memoized states per register. A history that needs more is undecided."""


class Undecided(Exception):
    """The search exceeded STATES_MAX."""


def broken_registers(history: Iterable[Operation]) -> list[str]:
    """Return the keys that are not linearizable. The values written to a key must be distinct."""
    by_key: dict[str, list[Operation]] = defaultdict(list)
    for operation in history:
        if operation.op in ("read", "write"):
            by_key[operation.args["key"]].append(operation)
    return [key for key, operations in sorted(by_key.items()) if not is_linearizable(operations)]


def is_linearizable(operations: Sequence[Operation]) -> bool:
    """Return whether one register's operations are linearizable. Raises Undecided."""
    ordered = sorted(_relevant_operations(operations), key=lambda operation: operation.start_ns)
    ends = [operation.end_ns if operation.is_ok else None for operation in ordered]
    required = sum(1 << index for index, end in enumerate(ends) if end is not None)
    seen: set[tuple[int, str | None]] = set()
    stack: list[tuple[int, str | None]] = [(0, None)]
    while stack:
        taken, value = stack.pop()
        taken = _take_reads(ordered, ends, taken, value)
        if taken & required == required:
            return True
        if (taken, value) in seen:
            continue
        seen.add((taken, value))
        if len(seen) > STATES_MAX:
            raise Undecided(f"more than {STATES_MAX} states")
        for index in _candidates(ordered, ends, taken):
            if ordered[index].op == "write":
                stack.append((taken | 1 << index, ordered[index].args["value"]))
    return False


def _relevant_operations(operations: Sequence[Operation]) -> list[Operation]:
    written = [each.args["value"] for each in operations if each.op == "write"]
    assert len(set(written)) == len(written), "written values must be distinct"
    read = {each.result["ok"] for each in operations if each.op == "read" and each.is_ok}
    return [
        each
        for each in operations
        if each.is_ok or (each.is_unknown and each.op == "write" and each.args["value"] in read)
    ]


def _candidates(ordered: Sequence[Operation], ends: Sequence[int | None], taken: int) -> list[int]:
    """Return the indexes of the pending operations that started before any pending one ended."""
    indexes: list[int] = []
    first_end: int | None = None
    for index in range(_first_pending(taken), len(ordered)):
        if first_end is not None and ordered[index].start_ns > first_end:
            break
        if taken >> index & 1:
            continue
        indexes.append(index)
        end = ends[index]
        if end is not None and (first_end is None or end < first_end):
            first_end = end
    return indexes


def _take_reads(
    ordered: Sequence[Operation], ends: Sequence[int | None], taken: int, value: str | None
) -> int:
    while True:
        matching = [
            index
            for index in _candidates(ordered, ends, taken)
            if ordered[index].op == "read" and ordered[index].result["ok"] == value
        ]
        if not matching:
            return taken
        for index in matching:
            taken |= 1 << index


def _first_pending(taken: int) -> int:
    """Return the index of the lowest unset bit."""
    return (~taken & (taken + 1)).bit_length() - 1
