"""Clients that write and read through each node's public API and record what they observe.

Most operations are retried with the same `Idempotency-Key` until the outcome is known, as an
application should. A few give up at the first timeout, which produces the unknown outcomes.
"""

import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import Any

import httpx2
from support.cluster import Cluster, Department

from system.histories.operations import Operation, Recorder

RETRY_DEADLINE_S = 40.0
"""How long a client keeps retrying an operation."""

REQUEST_TIMEOUT_S = 12.0
"""Timeout of one request. It exceeds the node's own `http.wait_timeout_ms`."""

IMPATIENT_PERCENT = 4
IMPATIENT_S = 1.0
OPERATIONS_PER_KEY = 250
LIST_PAGE = 40

ResponseBody = dict[str, Any]


@dataclass(slots=True)
class Registers:
    """Tracks each department's current register, which is replaced every OPERATIONS_PER_KEY
    operations.

    This keeps the history of each key short, and with it the linearizability search.
    """

    current: dict[str, tuple[str, int]] = field(default_factory=dict)
    created: int = 0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def take(self, department: str) -> tuple[str, bool]:
        """Return a register's name, and whether the caller must create it."""
        with self.lock:
            name, used = self.current.get(department, ("", OPERATIONS_PER_KEY))
            if used % OPERATIONS_PER_KEY == 0:
                self.created += 1
                self.current[department] = (name, used + 1)
                return f"r-{self.created}", True
            self.current[department] = (name, used + 1)
            return name, False

    def put(self, department: str, name: str) -> None:
        """Make a newly created register the current one."""
        with self.lock:
            self.current[department] = (name, 1)


class HistoryClient:
    """A client, run in its own thread, that writes to its department's node and reads from any
    node.
    """

    def __init__(
        self, number: int, cluster: Cluster, registers: Registers, recorder: Recorder
    ) -> None:
        names = sorted(cluster.departments)
        self._number = number
        self._home = cluster[names[number % len(names)]]
        self._nodes = [cluster[name] for name in names]
        self._registers = registers
        self._recorder = recorder
        self._random = Random(number)
        self._http = httpx2.Client(trust_env=False, verify=False, timeout=REQUEST_TIMEOUT_S)
        self._count = 0
        self._cursor: str | None = None
        self._position = 0

    def run(self, done: threading.Event) -> None:
        """Perform random operations until `done` is set."""
        operations = [self._write_register, self._read_register, self._append, self._read_list]
        try:
            while not done.is_set():
                self._random.choices(operations, weights=(35, 40, 15, 10))[0]()
        finally:
            self._http.close()

    def _write_register(self) -> None:
        name, is_new = self._registers.take(self._home.name)
        if not name:
            return
        value = self._next_value()
        body = _dataset_body(name, value)
        method, path = ("POST", "/v1/datasets") if is_new else ("PUT", f"/v1/datasets/{name}")
        args = {"key": f"{self._home.name}/{name}", "value": value}
        headers = {"Idempotency-Key": f"history {value}"}
        result = self._perform(
            "write", args, self._home, method, path, _leaf_index, json=body, headers=headers
        )
        if is_new and "ok" in result:
            self._registers.put(self._home.name, name)

    def _read_register(self) -> None:
        department = self._random.choice(self._nodes).name
        name, is_new = self._registers.take(department)
        if is_new or not name:
            return
        key = f"{department}/{name}"
        node = self._random.choice(self._nodes)
        path = f"/v1/datasets/{key}"
        self._perform(
            "read", {"key": key}, node, "GET", path, _title, params={"consistent": "true"}
        )

    def _append(self) -> None:
        name = f"a-{self._next_value()}"
        headers = {"Idempotency-Key": f"history {name}"}
        args = {"value": name}
        body = _dataset_body(name, name)
        path = "/v1/datasets"
        self._perform(
            "append", args, self._home, "POST", path, _leaf_index, json=body, headers=headers
        )

    def _read_list(self) -> None:
        params: dict[str, str] = {
            "kind": "dataset.publish",
            "consistent": "true",
            "limit": str(LIST_PAGE),
        }
        if self._cursor is not None:
            params["cursor"] = self._cursor
        node = self._random.choice(self._nodes)
        next_cursors: list[str | None] = []

        def values(response: ResponseBody) -> dict[str, Any]:
            next_cursors.append(response["next"])
            published = [item["body"]["name"] for item in response["items"]]
            return {"values": appended(published), "more": response["next"] is not None}

        args = {"from": self._position}
        result = self._perform("read-list", args, node, "GET", "/v1/records", values, params=params)
        if "ok" in result and next_cursors[-1] is not None:
            self._cursor = next_cursors[-1]
            self._position += len(result["ok"]["values"])

    def _next_value(self) -> str:
        self._count += 1
        return f"v-{self._number}-{self._count}"

    def _perform(
        self,
        op: str,
        args: dict[str, Any],
        node: Department,
        method: str,
        path: str,
        parse: Callable[[ResponseBody], Any],
        **request: Any,
    ) -> dict[str, Any]:
        """Send a request, retry until the outcome is known or time runs out, and record the
        operation.
        """
        token = {"Authorization": f"Bearer {node.tokens['steward']}"}
        request["headers"] = request.get("headers", {}) | token
        is_patient = self._random.randrange(100) >= IMPATIENT_PERCENT
        if not is_patient:
            request["timeout"] = IMPATIENT_S
        start_ns = time.monotonic_ns()
        while True:
            result = self._send(node.url + path, method, parse, request)
            waited_s = (time.monotonic_ns() - start_ns) / 1e9
            if "unknown" not in result or not is_patient or waited_s > RETRY_DEADLINE_S:
                break
            threading.Event().wait(0.05)
        end_ns = time.monotonic_ns()
        self._recorder.add(Operation(self._number, op, args, start_ns, end_ns, result))
        return result

    def _send(
        self, url: str, method: str, parse: Callable[[ResponseBody], Any], request: dict[str, Any]
    ) -> dict[str, Any]:
        try:
            response = self._http.request(method, url, **request)
            content = response.json()
        except httpx2.HTTPError as error:
            return {"unknown": type(error).__name__}
        if response.is_success:
            return {"ok": parse(content)}
        kind = content["type"].rpartition(":")[2]
        if kind in ("unknown-outcome", "busy", "no-leader"):
            return {"unknown": kind}
        if kind == "not-found" and method == "GET":
            return {"ok": None}
        assert kind == "refused", content
        return {"refused": content["code"]}


def appended(published: Iterable[str]) -> list[str]:
    """Return the published datasets that represent appended values."""
    return [name for name in published if name.startswith("a-")]


def _dataset_body(name: str, title: str) -> dict[str, Any]:
    return {
        "name": name,
        "title": title,
        "fields": [{"name": "id", "type": "text", "meaning": "number"}],
        "classification": "internal",
        "sharing": "open",
    }


def _leaf_index(response: ResponseBody) -> int:
    return int(response["leaf_index"])


def _title(response: ResponseBody) -> str:
    return str(response["title"])
