"""Time, weight and accessibility of each page on a long ledger.

The ledger is that of a city of 46 departments (`bench.city`). Each row has the median time and the
first time of a page's HTML in milliseconds, the size of all its files, and the findings of axe on a
desk and on a phone. `/my-data` is left out, because no issuer signs people of this city in.

    PYTHONPATH=tests:client:examples .venv/bin/python -m bench.pages --records 10000
"""

import statistics
import tempfile
import time
from pathlib import Path

import click
import httpx2
from browser.browsing import chromium, faults
from browser.example import PLACES, LivingCity, Place
from demo.cluster import Cluster

from bench.city import large_city

RUNS = 9


def _waiting(cluster: Cluster) -> list[str]:
    """Return the ids of requests that wait for the office of civil affairs."""
    page = cluster["civil-affairs"].client("steward").get("/v1/grants", status="requested")
    return [each["grant_id"] for each in page["items"] if each["provider"] == "civil-affairs"]


def row(city: LivingCity, place: Place) -> None:
    """Print the row of a page."""
    page = city.person(place)
    size = city.open(page, place)
    found = faults(page)
    page.set_viewport_size({"width": 390, "height": 900})
    found += faults(page)
    page.context.close()
    first, *others = times_ms(city, place)
    figures = f"{statistics.median(others):8.1f}{first:8.1f}{size / 1000:6.0f}{len(found):10}"
    print(f"{place.name:12}{figures}", *found, flush=True)


def times_ms(city: LivingCity, place: Place) -> list[float]:
    """Load the HTML of a page several times."""
    state = city.signed_in.get((place.department, place.role), {"cookies": []})
    cookies = {each["name"]: each["value"] for each in state["cookies"]}
    found = []
    url = city.cluster[place.department].url
    with httpx2.Client(base_url=url, cookies=cookies, trust_env=False, timeout=60) as client:
        for _ in range(RUNS):
            began = time.perf_counter()
            client.get(place.path.format(**city.ids))
            found.append((time.perf_counter() - began) * 1e3)
    return found


@click.command()
@click.option("--records", default=10_000, help="On the ledger, at least.")
def main(records: int) -> None:
    """Make the city, and print a row for each page."""
    with (
        tempfile.TemporaryDirectory(prefix="concordat-bench-") as folder,
        chromium() as browser,
        large_city(Path(folder), records) as large,
    ):
        [waits, *_] = _waiting(large.cluster)
        city = LivingCity(large.cluster, browser, {"waits": waits})
        print(f"{'':12}{'ms':>8}{'first':>8}{'kB':>6}{'findings':>10}")
        for place in PLACES:
            if place.name != "my-data":
                row(city, place)


if __name__ == "__main__":
    main()
