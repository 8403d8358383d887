"""Hosts in network namespaces, joined by a switch that injects partitions, delay and loss.

All names include the process ID, so concurrent runs do not collide and each removes only what it
created. The test process has its own switch port, which is never faulted, so clients can reach a
node that its peers cannot.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import permutations
from pathlib import Path
from typing import Any

from support.cluster import Cluster
from support.requirements import needs_device, needs_root, needs_tool

from system.faults.switch import mac_address

Fault = dict[str, Any]
CUT: Fault = {"cut": True}


class Network:
    """Named hosts on one switch. Each fault method replaces all previous faults."""

    def __init__(self, names: Sequence[str]) -> None:
        pid = os.getpid()
        network = f"10.213.{pid % 250 + 1}"
        self.names = tuple(names)
        self.namespaces = {name: f"concordat-{pid}-{name}" for name in names}
        self.addresses = {name: f"{network}.{port + 1}" for port, name in enumerate(names)}
        self._ports = {name: f"cc{pid % 1_000_000}p{port}" for port, name in enumerate(names)}
        self._test_port, self.test_address = f"cc{pid % 1_000_000}t", f"{network}.254"
        self._switch: subprocess.Popen[str] | None = None

    def create(self) -> None:
        """Create the switch, namespaces and addresses, with static ARP entries."""
        command = [sys.executable, str(Path(__file__).with_name("switch.py"))]
        self._switch = subprocess.Popen(
            [*command, *self._ports.values(), self._test_port],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._expect_reply("ready")
        for port, name in enumerate(self.names):
            namespace = self.namespaces[name]
            _ip("netns", "add", namespace)
            _ip("link", "set", self._ports[name], "netns", namespace)
            self._bring_up(port, self._ports[name], self.addresses[name], namespace)
            _ip("-n", namespace, "link", "set", "lo", "up")
        self._bring_up(len(self.names), self._test_port, self.test_address, None)

    def remove(self) -> None:
        """Remove the switch and the namespaces."""
        if self._switch is not None:
            assert self._switch.stdin is not None and self._switch.stdout is not None
            self._switch.stdin.close()
            self._switch.wait(10)
            self._switch.stdout.close()
        for namespace in self.namespaces.values():
            subprocess.run(["ip", "netns", "del", namespace], capture_output=True, check=False)

    def silent_address(self) -> str:
        """Return an unused address whose packets are silently dropped."""
        address = f"{self.test_address.rpartition('.')[0]}.253"
        for name, namespace in self.namespaces.items():
            mac = mac_address(len(self.names) + 1).hex(":")
            device = self._ports[name]
            _ip("-n", namespace, "neigh", "replace", address, "lladdr", mac, "dev", device)
        return address

    def heal(self) -> None:
        """Remove all faults."""
        self._set_faults([])

    def between_all(self, **fault: Any) -> None:
        """Apply a fault to every link between hosts."""
        self._set_faults(
            [(source, target, fault) for source, target in permutations(self.names, 2)]
        )

    def on(self, links: Iterable[tuple[str, str]], **fault: Any) -> None:
        """Apply a fault to the given one-way links."""
        self._set_faults([(source, target, fault) for source, target in links])

    def limit_bandwidth(self, name: str, *, bytes_per_s: float, delay_ms: float) -> None:
        """Delay all links, and put a host behind one slow link that all its peers share."""
        links = []
        for source, target in permutations(self.names, 2):
            fault: Fault = {"delay_ms": delay_ms}
            if name in (source, target):
                fault |= {"bytes_per_s": bytes_per_s, "queue": "up" if source == name else "down"}
            links.append((source, target, fault))
        self._set_faults(links)

    def isolate(self, name: str) -> None:
        """Drop all traffic between this host and the others."""
        self.split([name])

    def drop_inbound(self, name: str) -> None:
        """Drop the host's inbound traffic only."""
        self.on(((other, name) for other in self._others(name)), **CUT)

    def drop_outbound(self, name: str) -> None:
        """Drop the host's outbound traffic only."""
        self.on(((name, other) for other in self._others(name)), **CUT)

    def split(self, side: Sequence[str]) -> None:
        """Partition these hosts from the rest."""
        self.on(
            ((a, b) for a, b in permutations(self.names, 2) if (a in side) != (b in side)), **CUT
        )

    def keep_only(self, links: Iterable[tuple[str, str]]) -> None:
        """Create a partial partition in which only these pairs can communicate."""
        connected = {frozenset(pair) for pair in links}
        self.on(
            (pair for pair in permutations(self.names, 2) if frozenset(pair) not in connected),
            **CUT,
        )

    def _others(self, name: str) -> list[str]:
        return [other for other in self.names if other != name]

    def _set_faults(self, links: Sequence[tuple[str, str, Fault]]) -> None:
        assert self._switch is not None and self._switch.stdin is not None
        port_links = [
            (self._ports[source], self._ports[target], fault) for source, target, fault in links
        ]
        self._switch.stdin.write(json.dumps(port_links) + "\n")
        self._switch.stdin.flush()
        self._expect_reply("ok")

    def _expect_reply(self, expected: str) -> None:
        assert self._switch is not None and self._switch.stdout is not None
        assert self._switch.stdout.readline().strip() == expected, "the switch has ended"

    def _bring_up(self, port: int, device: str, address: str, namespace: str | None) -> None:
        netns_option = ("-n", namespace) if namespace else ()
        mac = mac_address(port).hex(":")
        _ip(*netns_option, "link", "set", device, "address", mac, "up")
        _ip(*netns_option, "addr", "add", f"{address}/24", "dev", device)
        all_addresses = [*self.addresses.values(), self.test_address]
        for other, peer_address in enumerate(all_addresses):
            if peer_address != address:
                mac = mac_address(other).hex(":")
                _ip(*netns_option, "neigh", "replace", peer_address, "lladdr", mac, "dev", device)


def _ip(*arguments: str) -> None:
    result = subprocess.run(["ip", *arguments], capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"ip {' '.join(arguments)}: {result.stderr}"


def temporary_network(names: Sequence[str]) -> Iterator[Network]:
    """Yield a network for use in a fixture. Skips the test if the host cannot create one."""
    needs_root()
    needs_tool("ip")
    needs_device("/dev/net/tun")
    network = Network(names)
    try:
        network.create()
        yield network
    finally:
        network.remove()


def assign_hosts(network: Network, cluster: Cluster) -> None:
    """Run each department's node on the host with the same name."""
    for name, department in cluster.departments.items():
        department.host = network.addresses[name]
        department.launcher = ("ip", "netns", "exec", network.namespaces[name])
