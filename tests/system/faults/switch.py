"""A user-space Ethernet switch between TAP devices, with fault injection.

Run it as `python switch.py DEVICE …`. It creates the devices, prints "ready" and then reads one
JSON array per line. Each array lists all faulty links as `[from, to, fault]`, replaces the previous
configuration and is confirmed with "ok". The devices are removed when standard input closes.

Links are one-way. A fault is an object with these keys:

    cut          drop all frames
    loss         drop this percentage of frames
    delay_ms     delay each frame
    jitter_ms    add a random delay of up to this much, which reorders frames
    bytes_per_s  limit the bandwidth; frames that would queue longer than QUEUE_S are dropped
    queue        a name; the links with the same name share one fault, and so one bandwidth limit
"""

import fcntl
import heapq
import json
import os
import random
import select
import struct
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any

TUNSETIFF = 0x400454CA
TAP_WITHOUT_HEADER = 0x1002
FRAME_BYTES_MAX = 2048
FRAMES_PER_WAKEUP_MAX = 64
DELAYED_FRAMES_MAX = 50_000
"""Maximum number of delayed frames. Further frames are dropped."""

QUEUE_S = 0.2


@dataclass(slots=True)
class Link:
    """Faults of a one-way link. `free_at_s` is when a rate-limited link's queue will be empty."""

    cut: bool = False
    loss: int = 0
    delay_ms: float = 0
    jitter_ms: float = 0
    bytes_per_s: float = 0
    free_at_s: float = 0


def mac_address(port: int) -> bytes:
    """Return the MAC address that the device on this port must use."""
    return bytes([2, 0, 0, 0, 0xC0, port])


class Switch:
    """Forwards frames between the devices and queues the delayed ones."""

    def __init__(self, devices: Sequence[str]) -> None:
        self._rng = random.Random(20261201)
        self._names = {name: port for port, name in enumerate(devices)}
        self._files = [open_device(name) for name in devices]
        self._ports = {mac_address(port): port for port in range(len(devices))}
        self._links: dict[tuple[int, int], Link] = {}
        self._delayed: list[tuple[float, int, int, bytes]] = []
        self._order = count()

    def run(self) -> None:
        """Forward frames until standard input closes."""
        poll = select.epoll()
        port_by_fd = {file: port for port, file in enumerate(self._files)}
        for file in self._files:
            poll.register(file, select.EPOLLIN)
        poll.register(sys.stdin, select.EPOLLIN)
        print("ready", flush=True)
        while True:
            due_s = self._delayed[0][0] - time.monotonic() if self._delayed else 1.0
            for file, _ in poll.poll(max(0.0, due_s)):
                if file != sys.stdin.fileno():
                    self._receive(port_by_fd[file])
                    continue
                line = sys.stdin.readline()
                if not line:
                    return
                self._configure(json.loads(line))
                print("ok", flush=True)
            now_s = time.monotonic()
            while self._delayed and self._delayed[0][0] <= now_s:
                _, _, port, frame = heapq.heappop(self._delayed)
                self._deliver(port, frame)

    def _configure(self, faults: list[tuple[str, str, dict[str, Any]]]) -> None:
        shared: dict[str, Link] = {}
        self._links = {}
        for source, target, fault in faults:
            queue = fault.pop("queue", f"{source} {target}")
            link = shared.setdefault(queue, Link(**fault))
            self._links[self._names[source], self._names[target]] = link

    def _receive(self, source: int) -> None:
        for _ in range(FRAMES_PER_WAKEUP_MAX):
            try:
                frame = os.read(self._files[source], FRAME_BYTES_MAX)
            except OSError:  # no more frames, or the device is not up yet
                return
            port = self._ports.get(frame[:6])
            if port is not None:
                self._forward(source, port, frame)
            elif frame[0] & 1:
                for target in range(len(self._files)):
                    if target != source:
                        self._forward(source, target, frame)

    def _forward(self, source: int, target: int, frame: bytes) -> None:
        link = self._links.get((source, target))
        if link is None:
            self._deliver(target, frame)
            return
        if link.cut or self._rng.randrange(100) < link.loss:
            return
        now_s = due_s = time.monotonic()
        if link.bytes_per_s:
            due_s = max(now_s, link.free_at_s) + len(frame) / link.bytes_per_s
            if due_s > now_s + QUEUE_S:
                return
            link.free_at_s = due_s
        due_s += (link.delay_ms + self._rng.random() * link.jitter_ms) / 1000
        if len(self._delayed) < DELAYED_FRAMES_MAX:
            heapq.heappush(self._delayed, (due_s, next(self._order), target, frame))

    def _deliver(self, port: int, frame: bytes) -> None:
        try:
            os.write(self._files[port], frame)
        except OSError:  # the device is down or its buffer is full: drop the frame
            return


def open_device(name: str) -> int:
    """Create a TAP device that exists until the returned descriptor is closed."""
    file = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH22x", name.encode(), TAP_WITHOUT_HEADER))
    return file


if __name__ == "__main__":
    Switch(sys.argv[1:]).run()
