"""Drives `application.py`: single lookups, and a continuous load."""

import json
import os
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.reverse_proxy import Proxy
from support.write_load import wait_for

from system.upgrade.consortium import DATASET, PERSON, PURPOSE
from system.upgrade.installations import Installation

PAUSE_S = 0.05
"""The pause between two lookups of the load, which leaves processor time for the nodes to start."""


class Application:
    """A running application with the client of one installation."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def look_up(self, dataset: str = DATASET, purpose: str = PURPOSE) -> dict[str, Any]:
        """Look the person up under a dataset's name or a grant's ID, and assert success."""
        print(json.dumps([dataset, purpose]), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, "the application has crashed"
        outcome = json.loads(line)
        assert outcome.get("rows") == [PERSON], outcome
        return outcome


@contextmanager
def run_application(version: Installation, balancer: Proxy, genesis: Path) -> Iterator[Application]:
    """Run an application that reaches its department's two nodes through HAProxy."""
    arguments = (balancer.url, balancer.node.tokens["app"], genesis)
    with subprocess.Popen(
        version.build_command(
            "python", "-I", Path(__file__).with_name("application.py"), *arguments
        ),
        env=os.environ | {"SSL_CERT_FILE": str(balancer.access_log.with_name("city.pem"))},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        yield Application(process)


class LookupLoad:
    """A thread that makes one lookup after another.

    Attributes:
        served: The results of the lookups that succeeded.
        failures: The errors of the others.
    """

    def __init__(self, application: Application) -> None:
        self.served: list[dict[str, Any]] = []
        self.failures: list[str] = []
        self._application = application
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def wait_for_more(self, count: int = 10) -> list[dict[str, Any]]:
        """Return `count` lookups that begin after now. Asserts that none has failed so far."""
        start = len(self.served) + 1
        wait_for(lambda: self.failures or len(self.served) >= start + count, "more lookups")
        assert not self.failures, self.failures
        return self.served[start : start + count]

    def close(self) -> None:
        self._done.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._done.wait(PAUSE_S):
            try:
                self.served.append(self._application.look_up())
            except AssertionError as error:
                self.failures.append(str(error))
