"""Rows about an auditor's proofs."""

import json
import statistics
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

from support.write_load import wait_for

from benchmarks import prefill, records
from benchmarks.cluster import BenchCluster
from benchmarks.features.consortium import BYSTANDER, CONSUMER, PROVIDER, CommandCost, Consortium
from benchmarks.figures import FeatureCost

RUNS = 3
GIVE_UP_S = 20.0
"""A command that takes longer is not repeated."""

MEGABYTE = 1_000_000


def measure_proofs(consortium: Consortium) -> Iterator[FeatureCost]:
    """The README's proofs from a node that was no party, on a ledger and on a longer one.

    The floor of the short ledger is `audit check`, and that of the long one is the short one. The
    exchange is older than all that is added. The other shape has grant requests instead of
    exchanges, and proves a new exchange by a prefix of its ID.
    """
    is_other_shape = consortium.settings.is_other_shape
    grant_id = _publish(consortium)
    if is_other_shape:
        records.publish(BenchCluster(consortium.cluster))
    exchange_id, added = _look_up(consortium), 0
    floors: dict[str, float] = {}
    for size in consortium.get_sizes(5_000, 50_000):
        _extend_ledger(consortium, grant_id, size - added)
        added = size
        if is_other_shape:
            exchange_id = _look_up(consortium)[:16]
        costs = _measure_commands(consortium, exchange_id, consortium.directory / f"{size}")
        check_ms = costs.pop("`audit check`, command's CPU ms")
        for figure, value in costs.items():
            label = f"{size:,} {'grant requests' if is_other_shape else 'exchanges'}"
            if figure in floors:
                yield FeatureCost(
                    figure, label, value, "a tenth of the ledger", floors[figure], "1"
                )
            else:
                yield FeatureCost(figure, label, value, "`audit check`", check_ms)
        floors = costs


def measure_refusal(consortium: Consortium) -> Iterator[FeatureCost]:
    """The refusal of a malformed proof, beside the check of a valid one."""
    _publish(consortium)
    exchange_id = _look_up(consortium)
    valid, voters = consortium.directory / "valid.json", consortium.directory / "voters.json"
    _audit(consortium, "prove", "bundle", exchange_id, "-o", valid)
    _audit(consortium, "prove", "voters", "-o", voters)
    floor = _audit(consortium, "check", valid, "--voters", voters)
    for size in consortium.get_sizes(6 * MEGABYTE, 60 * MEGABYTE):
        malformed = consortium.directory / "malformed.json"
        _write_malformed(malformed, valid.read_text(), size, consortium.settings.is_other_shape)
        cost = _audit(consortium, "check", malformed, "--voters", voters, code=1)
        label, floor_name = f"{size / MEGABYTE:g} MB", "a valid proof"
        figure = "Refusing a malformed proof"
        yield FeatureCost(
            f"{figure}, CPU ms", label, 1e3 * cost.cpu_s, floor_name, 1e3 * floor.cpu_s
        )
        yield FeatureCost(f"{figure}, peak MB", label, cost.peak_mb, floor_name, floor.peak_mb, "")


def _write_malformed(path: Path, valid: str, size: int, is_other_shape: bool) -> None:
    """Write millions of values, or else one long one and nearly as many others as are allowed."""
    head, tail = valid.split('"events": []')
    start, piece, end = "[", "{}," * 1_000, "{}]"
    if is_other_shape:
        part = ',{"leaf":"","leaf_index":0,"path":"","later":0}'
        start, piece, end = '["', "A" * 3_000, f'"{part * 50_000}]'
    # In pieces, because a command's peak memory starts at that of this process.
    with path.open("w", encoding="utf-8") as file:
        file.writelines([head, '"events": ', start, *[piece] * (size // len(piece)), end, tail])


def _publish(consortium: Consortium) -> str:
    file = consortium.directory / "trees.csv"
    file.write_text("tree,height\noak,20\nash,15\n")
    consortium.add_dataset(file, subject=None)  # the receipts of `prefill` have no tags
    _, purpose, _ = prefill.GRANT_TERMS
    return consortium.grant("trees", ["tree", "height"], "lookup", purpose=purpose)


def _look_up(consortium: Consortium) -> str:
    exchange_id: str = consortium.exchange("trees", {"where": {"tree": "oak"}})["exchange_id"]
    # This returns once the acknowledgement is on the ledger.
    consortium.cluster[CONSUMER].client("app").request("GET", f"/v1/exchanges/{exchange_id}/bundle")
    return exchange_id


def _extend_ledger(consortium: Consortium, grant_id: str, count: int) -> None:
    nodes = BenchCluster(consortium.cluster)
    if consortium.settings.is_other_shape:
        prefill.grow(nodes, count)
    else:
        nodes.authors.names = (CONSUMER, PROVIDER, BYSTANDER)  # in the order that `prefill` expects
        prefill.add_exchanges(nodes, [grant_id], count, per_record=2)
    client = consortium.cluster[BYSTANDER].client("auditor")

    def is_certified() -> bool:
        status = client.get("/v1/status")
        return bool(status["certified_height"] == status["height"])

    wait_for(is_certified, "the longer ledger's certificate", timeout_s=60)


def _measure_commands(consortium: Consortium, exchange_id: str, folder: Path) -> dict[str, float]:
    folder.mkdir()
    url, mirror = consortium.cluster[BYSTANDER].url, consortium.directory / "audit-mirror"
    _audit(consortium, "sync", url)
    costs: dict[str, float] = {}
    for name, arguments in (
        ("voters", ["voters"]),
        ("bundle", ["bundle", exchange_id]),
        ("bundle MIRROR", ["bundle", exchange_id, mirror]),
    ):
        command_ms, nodes_ms = _measure_proof(consortium, arguments, folder / name)
        costs[f"`audit prove {name}`, command's CPU ms"] = command_ms
        if mirror not in arguments:
            costs[f"`audit prove {name}`, nodes' CPU ms"] = nodes_ms
    for name in ("bundle", "bundle MIRROR"):
        files = (folder / f"{name}.0", "--voters", folder / "voters.0")
        check = _audit(consortium, "check", *files, "--json")
        facts = json.loads(check.output)["facts"]
        if not (facts["exchange_id"].startswith(exchange_id) and facts["is_acknowledged"]):
            raise RuntimeError(f"the bundle is not that of the acknowledged exchange: {facts}")
    return costs | {"`audit check`, command's CPU ms": 1e3 * check.cpu_s}


def _measure_proof(
    consortium: Consortium, arguments: Sequence[object], path: Path
) -> tuple[float, float]:
    """Return the median CPU milliseconds of the command, and of all nodes."""
    meter = consortium.create_meter()
    commands: list[CommandCost] = []
    nodes_ms: list[float] = []
    while len(commands) < RUNS and all(each.wall_s < GIVE_UP_S for each in commands):
        run = partial(_audit, consortium, "prove", *arguments, "-o", f"{path}.{len(commands)}")
        nodes_ms.append(meter.measure(lambda run=run: commands.append(run())).total_cpu_ms)
    return 1e3 * statistics.median(each.cpu_s for each in commands), statistics.median(nodes_ms)


def _audit(consortium: Consortium, *arguments: object, code: int = 0) -> CommandCost:
    genesis = ("--genesis", consortium.cluster.genesis)
    return consortium.run(BYSTANDER, "auditor", "audit", *arguments, *genesis, code=code)


ROWS = {"prove": measure_proofs, "malformed-proof": measure_refusal}
