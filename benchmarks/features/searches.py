"""Searches among many datasets and grants, each beside the plain list of the same interface."""

import html
import re
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import count
from statistics import median

import httpx2
from support.write_load import wait_for

from benchmarks.features.catalogues import RARE_WORDS, Catalogue
from benchmarks.features.consortium import CONSUMER, PROVIDER, PURPOSE, Consortium
from benchmarks.figures import FeatureCost
from benchmarks.machine import process_cpu_s
from benchmarks.meter import get_pid

RUNS = 5
API_PAGE, CONSOLE_PAGE = 100, 50

_Search = Callable[..., int]
"""Takes query parameters or options, and returns the number of results."""


def measure_searches(consortium: Consortium) -> Iterator[FeatureCost]:
    """Report the dearest of a frequent, a rare and an absent word, in English and Chinese."""
    catalogue = Catalogue(consortium.settings.is_other_shape)
    sizes = zip(consortium.get_sizes(200, 2_000), consortium.get_sizes(500, 5_000), strict=True)
    old_datasets = old_grants = 0
    for datasets, grants in sizes:
        catalogue.add(consortium, range(old_datasets, datasets), range(old_grants, grants))
        old_datasets, old_grants = datasets, grants
        with closing(Searcher(consortium)) as searcher:
            yield from searcher.measure_datasets(datasets)
            yield from searcher.measure_grants(grants)


def open_console(consortium: Consortium, department: str) -> httpx2.Client:
    """Sign in as a department's steward."""
    node = consortium.cluster[department]
    headers = {"Sec-Fetch-Site": "same-origin"}
    browser = httpx2.Client(base_url=node.url, headers=headers, timeout=120, trust_env=False)
    browser.post("/console", data={"secret": node.tokens["steward"]})
    return browser


def measure_node_ms(consortium: Consortium, department: str, action: Callable[[], object]) -> float:
    """Return the CPU time that one node uses during an action."""
    pid = get_pid(consortium.cluster[department])
    before_s = process_cpu_s(pid)
    action()
    return 1e3 * (process_cpu_s(pid) - before_s)


class Searcher:
    """Searches at the consumer's node. The API and the console are followed for a full page."""

    def __init__(self, consortium: Consortium) -> None:
        self._consortium = consortium
        self._client = consortium.cluster[CONSUMER].client("steward")
        self._browser = open_console(consortium, CONSUMER)
        height = self._client.get("/v1/status")["certified_height"]
        auditor = consortium.cluster[CONSUMER].client("auditor")
        wait_for(
            lambda: auditor.get("/v1/usage/summary", from_ms=0, to_ms=1)["height"] >= height,
            "the statistics",
            timeout_s=120,
        )
        consortium.create_meter()  # waits until the nodes are idle

    def close(self) -> None:
        """Close the browser's connections."""
        self._browser.close()

    def measure_datasets(self, total: int) -> Iterator[FeatureCost]:
        """Search titles, descriptions and fields."""
        words = {"register": total, "去年": total, "absent": 0, "不存在": 0}
        words |= dict.fromkeys(RARE_WORDS, 1)
        size = f"{total:,} datasets"
        api = partial(self._search_api, "/v1/datasets")
        console = partial(self._search_console, "/console/catalogue", "/console/catalogue/")
        searches = {("search", word): found for word, found in words.items()}
        yield from self._compare("API", size, api, API_PAGE, searches, has_index=True)
        yield self._compare_commands("dataset", size, searches)
        searches = {("q", word): found for word, found in words.items()}
        yield from self._compare("console", size, console, CONSOLE_PAGE, searches)

    def measure_grants(self, total: int) -> Iterator[FeatureCost]:
        """Search text in the console. The API and the command have only filters."""
        size = f"{total:,} grants"
        api = partial(self._search_api, "/v1/grants")
        console = partial(self._search_console, "/console/grants", "/console/requests/")
        filters = {("status", "approved"): total, ("application", "absent"): 0}
        filters[("application", "app-0")] = -(-total // 50)
        yield from self._compare("API", size, api, API_PAGE, filters)
        yield self._compare_commands("grant", size, filters)
        words = {"service": total, "办理": total, "absent": 0, "不存在": 0}
        searches = {("q", word): n for word, n in (words | dict.fromkeys(RARE_WORDS, 1)).items()}
        searches[("dataset", "absent")] = 0
        yield from self._compare("console", size, console, CONSOLE_PAGE, searches, has_index=True)

    def _compare(
        self,
        interface: str,
        size: str,
        search: _Search,
        page: int,
        expected: dict[tuple[str, str], int],
        *,
        has_index: bool = False,
    ) -> Iterator[FeatureCost]:
        measure = partial(measure_node_ms, self._consortium, CONSUMER)

        def check(name: str, value: str) -> None:
            found, least = search(**{name: value}), min(page, expected[name, value])
            assert found == least or found >= least == page, (name, value, found)

        search()
        plain_ms = median(measure(search) for _ in range(RUNS))
        report = partial(FeatureCost, size=size, floor="plain list", floor_value=plain_ms)
        absent = next(key for key, found in expected.items() if not found)
        first_ms = measure(partial(check, *absent))
        if has_index:
            figure = f"First search after a start, {interface}, node's CPU ms"
            yield report(figure, value=first_ms, target="")
        dearest_ms = max(
            median(measure(partial(check, *key)) for _ in range(RUNS)) for key in expected
        )
        yield report(f"Search, {interface}, node's CPU ms", value=dearest_ms, target="≤ 3")
        costs_ms = []
        for _ in range(3):
            self._change_ledger()
            costs_ms.append(measure(partial(check, *absent)))
        figure = f"Search after a change, {interface}, node's CPU ms"
        yield report(figure, value=median(costs_ms), target="≤ 3")

    def _compare_commands(
        self, group: str, size: str, expected: dict[tuple[str, str], int]
    ) -> FeatureCost:
        def measure(*options: str, found: int | None = None) -> float:
            costs = []
            node_ms = measure_node_ms(
                self._consortium,
                CONSUMER,
                lambda: costs.append(
                    self._consortium.run(CONSUMER, "steward", group, "list", *options)
                ),
            )
            assert found in (None, costs[0].output.count("/register-")), options
            return node_ms + 1e3 * costs[0].cpu_s

        by_count = {found: key for key, found in expected.items()}
        dearest_ms = max(measure(f"--{name}={x}", found=n) for n, (name, x) in by_count.items())
        figure = f"Search, `{group} list`, CPU ms with the node's"
        return FeatureCost(figure, size, dearest_ms, "plain list", measure(), "≤ 3")

    def _change_ledger(self) -> None:
        """Add a dataset and a request, which none of the words finds."""
        name, provider = f"new-{next(_NUMBERS)}", self._consortium.cluster[PROVIDER]
        dataset = {"name": name, "title": "New", "classification": "internal"}
        dataset |= {"sharing": "conditional", "delivery": "external"}
        fields = [{"name": "code", "type": "text", "meaning": "code"}]
        provider.client("steward").post("/v1/datasets", dataset | {"fields": fields})
        request = {"provider": PROVIDER, "dataset": name, "fields": ["code"], "purpose": PURPOSE}
        self._client.post("/v1/grants", request | {"legal_basis": "dpv:LegalObligation"})

    def _search_api(self, path: str, **parameters: str) -> int:
        found = 0
        for page in self._client.iter_pages(path, limit=API_PAGE, **parameters):
            if (found := found + len(page["items"])) >= API_PAGE:
                break
        return found

    def _search_console(self, path: str, link: str, **parameters: str) -> int:
        text = self._browser.get(path, params=parameters).raise_for_status().text
        links = set()
        while True:
            links |= set(re.findall(f'href="({link}[^"]+)"', text))
            following = re.search('rel="next" href="([^"]+)"', text)
            if len(links) >= CONSOLE_PAGE or following is None:
                return len(links)
            text = self._browser.get(path + html.unescape(following[1])).raise_for_status().text


_NUMBERS = count()
