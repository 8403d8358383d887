"""Proofs from ledgers produced by the simulator."""

import itertools
import json
from collections.abc import Iterator

from sim.disk import Disk
from sim.keys import consortium
from sim.options import Options
from sim.randomness import RandomSource
from sim.runs import run_seed

from audit.proofs.build import Prover
from ledger.genesis import GenesisFile


def simulate_ledgers(count: int) -> Iterator[tuple[GenesisFile, Prover, Disk]]:
    """Yield `count` simulated ledgers that use real keys and contain a voter change."""
    for seed in itertools.count():
        options = Options.draw(RandomSource(seed=seed), profile="")
        if count == 0:
            return
        if options.real_keys and options.membership_share:
            world = run_seed(seed).world
            disk = max(world.disks.values(), key=lambda each: each.tip_height)
            genesis = consortium(world.options.nodes, world.options.voters).genesis_file
            prover = Prover(genesis, disk)
            if json.loads(prover.voters())["changes"]:
                count -= 1
                yield genesis, prover, disk


def sample_proofs(genesis: GenesisFile, prover: Prover, disk: Disk) -> Iterator[bytes]:
    """Yield record, dataset, grant, absence and emergency proofs for a ledger."""
    certified = prover.certificate.tree_size
    for key, location in itertools.islice(disk.scan(b"r", b"s"), 0, 100, 9):
        if int.from_bytes(location[:8], "big") < certified:
            yield prover.record(key[1:])
    first, second, *_ = (each.department for each in genesis.genesis.departments)
    for department in (first, second):
        offered = prover.datasets(department)
        yield offered
        for each in json.loads(offered)["statement"]["datasets"][:2]:
            yield prover.grants(department, each["dataset"])
            yield prover.absence(
                first if department == second else second, department, each["dataset"]
            )
    yield prover.emergencies()
