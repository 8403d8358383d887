"""Proofs from ledgers produced by the simulator."""

import itertools
import json
from collections.abc import Iterator

from simulation.replicas.disk import Disk
from simulation.replicas.keys import consortium
from simulation.replicas.options import Options
from simulation.replicas.randomness import RandomSource
from simulation.replicas.runs import run_seed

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


def sample_proofs(prover: Prover, disk: Disk) -> Iterator[bytes]:
    """Yield proofs of some of a ledger's certified records."""
    certified = prover.certificate.tree_size
    for key, location in itertools.islice(disk.scan(b"r", b"s"), 0, 100, 9):
        if int.from_bytes(location[:8], "big") < certified:
            yield prover.record(key[1:])
