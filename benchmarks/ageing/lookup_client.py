"""An application that looks up the residents of an aged consortium."""

import statistics
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from support.aged_consortium import SOURCE_RESIDENTS, AgedConsortium
from support.aged_history import format_resident

from benchmarks.meter import time_ms


class LookupClient:
    """Looks up one resident after another. Creating it warms up the nodes."""

    def __init__(self, aged: AgedConsortium) -> None:
        self._aged = aged
        self._numbers = count()
        self.measure_median_ms(3)

    def look_up(self) -> None:
        """Look up the next resident."""
        person = format_resident(next(self._numbers) % SOURCE_RESIDENTS)
        self._aged.look_up(self._aged.history.grants[0], person)

    def look_up_concurrently(self, lookups: int, clients: int) -> None:
        """Perform a number of lookups, `clients` at a time."""
        with ThreadPoolExecutor(clients) as pool:
            for running in [pool.submit(self.look_up) for _ in range(lookups)]:
                running.result()

    def measure_median_ms(self, lookups: int) -> float:
        """Return the median latency of a number of lookups."""
        return statistics.median(time_ms(self.look_up) for _ in range(lookups))
