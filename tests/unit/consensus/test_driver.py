"""A complete driver in 40 lines: all that is needed to run Raft over your own network.

Here the network is a list and the disk is memory. A real driver sends over a socket, syncs each
write and calls `tick` from a timer. The rest stays the same.
"""

from consensus import Configuration, Raft, Role, Settings, messages
from consensus.memory import MemoryStorage, UnsignedProposals


class Driver:
    def __init__(self, name: bytes, everyone: tuple[bytes, ...], draw: int) -> None:
        self.storage = MemoryStorage()
        self.state: list[bytes] = []
        self.raft = Raft(
            node_id=name,
            settings=Settings(),
            storage=self.storage,
            configuration=Configuration(everyone),
            applied=0,
            proposals=UnsignedProposals(),
            random_ticks=lambda n: min(draw, n - 1),
        )

    def process_ready(self) -> list[tuple[bytes, messages.AnyMessage]]:
        """Persist and apply what is ready, and return the messages to send."""
        unwritten = self.raft.take_unwritten()
        if unwritten is not None:
            self.storage.write(unwritten)
            self.raft.persisted()
        ready = self.raft.ready()
        for logged in ready.committed:
            self.state.append(logged.entry.data)
            self.raft.applied_to(logged.entry.index)
        if ready.soft_state is not None and ready.soft_state.role is Role.LEADER:
            self.raft.propose(b"")
        return [(outgoing.to, outgoing.message) for outgoing in ready.messages]


def run(drivers: dict[bytes, Driver], ticks: int) -> None:
    for _ in range(ticks):
        for driver in drivers.values():
            driver.raft.tick()
        while sent := [(name, *each) for name in drivers for each in drivers[name].process_ready()]:
            for sender, to, message in sent:
                drivers[to].raft.step(sender, message)


def test_minimal_driver_replicates_across_three_nodes() -> None:
    names = (b"a", b"b", b"c")
    drivers = {name: Driver(name, names, draw) for draw, name in enumerate(names)}
    run(drivers, 20)
    (leader,) = [each for each in drivers.values() if each.raft.role is Role.LEADER]
    for number in range(5):
        leader.raft.propose(b"%d" % number)
        run(drivers, 1)
    assert [each.state for each in drivers.values()] == [[b"", b"0", b"1", b"2", b"3", b"4"]] * 3
