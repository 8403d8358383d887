"""Proofs from ledgers that simulated nodes made."""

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


def simulated(count: int) -> Iterator[tuple[GenesisFile, Prover, Disk]]:
    """Ledgers of simulated nodes that sign with real keys and that have changed their voters."""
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


def proofs_of(genesis: GenesisFile, prover: Prover, disk: Disk) -> Iterator[bytes]:
    """Some records of a ledger, what its departments offer, and what they may not read."""
    certified = prover.certificate.tree_size
    for key, place in itertools.islice(disk.scan(b"r", b"s"), 0, 100, 9):
        if int.from_bytes(place[:8], "big") < certified:
            yield prover.record(key[1:])
    one, other, *_ = (each.department for each in genesis.genesis.departments)
    for department in (one, other):
        offered = prover.datasets(department)
        yield offered
        for each in json.loads(offered)["statement"]["datasets"][:2]:
            yield prover.grants(department, each["dataset"])
            yield prover.absence(one if department == other else other, department, each["dataset"])
    yield prover.emergencies()
