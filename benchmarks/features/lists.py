"""Rows about tables, searches and bulk changes."""

import csv
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from statistics import median

import yaml

from benchmarks.features.catalogues import Catalogue
from benchmarks.features.consortium import CONSUMER, PROVIDER, PURPOSE, CommandCost, Consortium
from benchmarks.features.searches import RUNS, measure_node_ms, measure_searches, open_console
from benchmarks.features.tables import SUBJECT, Register
from benchmarks.figures import FeatureCost
from contracts.catalogue import Description
from contracts.grants import GrantRequest


def measure_table(consortium: Consortium) -> Iterator[FeatureCost]:
    """Print an exchange's rows as a table and as CSV. The other shape has cells that wrap."""
    for rows in consortium.get_sizes(1_000, 10_000):
        is_other_shape = consortium.settings.is_other_shape
        file = Register(rows, is_other_shape).write(consortium.directory / f"rows-{rows}.csv")
        heading, *lines = csv.reader(file.read_text(encoding="utf-8").splitlines())
        position = heading.index(SUBJECT)
        heading[position] = "entry"  # the table is not about persons
        for number, line in enumerate(lines):
            line[position] = f"entry-{number}"
            if is_other_shape:
                line[1] = f"{line[1]}，由街道办事处核实后登记。" * 8
        with file.open("w", encoding="utf-8", newline="") as output:
            csv.writer(output).writerows([heading, *lines])
        consortium.add_dataset(file, subject=None)
        grant_id = consortium.grant(file.stem, heading, "export")
        command = ("exchange", "get", grant_id, "--case=A-17", "--all", "--timeout-ms=60000")
        get = partial(consortium.run, CONSUMER, "app", *command)
        runs = [(get(), get("--format=csv")) for _ in range(3)]
        assert all(f"{rows} rows" in table.output for table, _ in runs)
        assert all(lines[-1][position] in each.output for run in runs for each in run)
        table_ms, csv_ms = (1e3 * median(x.cpu_s for x in each) for each in zip(*runs, strict=True))
        figure = "`exchange get` as a table, CPU ms"
        yield FeatureCost(figure, f"{rows:,} rows", table_ms, "as CSV", csv_ms)


def measure_apply(consortium: Consortium) -> Iterator[FeatureCost]:
    """Apply files twice, beside the same bodies through the API, and beside listing them."""
    catalogue, start = Catalogue(consortium.settings.is_other_shape), 0
    for count in consortium.get_sizes(50, 500):
        numbers, others = range(start, start + count), range(start + count, start + 2 * count)
        start = others.stop

        def build_dataset(number: int) -> dict[str, object]:
            return _build_dataset_body(number, catalogue.describe(number))

        def build_grant(number: int) -> dict[str, object]:
            return _build_grant_body(catalogue.build_request(number, number + 1, 0))

        for department, noun, build in (
            (PROVIDER, "dataset", build_dataset),
            (CONSUMER, "grant", build_grant),
        ):
            client = consortium.cluster[department].client("steward")
            client.get("/v1/datasets", consistent="true", limit=1)
            file = consortium.directory / f"{noun}s.yaml"
            file.write_text(yaml.safe_dump(list(map(build, numbers))), encoding="utf-8")
            run = partial(consortium.run, department, "steward")
            first_ms = _measure_command(consortium, partial(run, "apply", file), f"{count} created")
            again_ms = _measure_command(
                consortium, partial(run, "apply", file), f"{count} unchanged"
            )
            list_ms = _measure_command(consortium, partial(run, noun, "list", "--json"), "")
            posts = (client.post(f"/v1/{noun}s", build(number)) for number in others)
            post_ms = consortium.create_meter().measure(partial(list, posts)).total_cpu_ms
            size = f"{count:,} {noun}s"
            figure = "`apply`, CPU ms with the nodes'"
            yield FeatureCost(figure, size, first_ms, "nodes, one POST each", post_ms, "")
            figure = "`apply` with nothing to do, CPU ms with the nodes'"
            yield FeatureCost(figure, size, again_ms, f"`{noun} list --json`", list_ms, "")


def _build_dataset_body(number: int, description: Description) -> dict[str, object]:
    return {
        "name": f"register-{number}",
        "title": description.title,
        "description": description.description,
        "fields": [
            {"name": each.name, "type": each.type, "meaning": each.meaning, "title": each.title}
            for each in description.fields
        ],
        "classification": "internal",
        "sharing": "conditional",
        "delivery": "external",
    }


def _build_grant_body(request: GrantRequest) -> dict[str, object]:
    return {
        "provider": PROVIDER,
        "dataset": request.dataset,
        "fields": list(request.fields),
        "purpose": PURPOSE,
        "legal_basis": request.legal_basis,
        "description": request.description,
        "applications": list(request.applications),
    }


def _measure_command(
    consortium: Consortium, run: Callable[[], CommandCost], expected: str
) -> float:
    """Return the CPU time of a command and of all nodes, in milliseconds."""
    costs: list[CommandCost] = []
    nodes_ms = consortium.create_meter().measure(lambda: costs.append(run())).total_cpu_ms
    assert expected in costs[0].output, costs[0].output[-500:]
    return nodes_ms + 1e3 * costs[0].cpu_s


def measure_renewals(consortium: Consortium) -> Iterator[FeatureCost]:
    """Renew all grants and approve that, beside renewing a sample of them with one POST each."""
    catalogue, old_count = Catalogue(consortium.settings.is_other_shape), 0
    for days, count in enumerate(consortium.get_sizes(100, 1_000), start=500):
        datasets = range(50 if old_count else 0, 50)
        grant_ids = catalogue.add(consortium, datasets, range(old_count, count))
        old_count = count
        run = partial(consortium.run, CONSUMER, "steward", "grant")
        renew = partial(run, "renew", "--all", f"--days={days}", "--yes")
        total_ms = _measure_command(consortium, renew, f"{count:,} requested")
        for provider in {catalogue.get_publisher(number) for number in (0, 1)}:
            run = partial(consortium.run, provider, "steward", "grant")
            approve = partial(run, "approve-renewals", "--yes")
            total_ms += _measure_command(consortium, approve, " approved")
        sample = grant_ids[:50]
        singly = partial(_renew_singly, consortium, sample)
        single_ms = consortium.create_meter().measure(singly).total_cpu_ms / len(sample)
        figure = "Bulk renewal and approval, CPU ms a grant with the nodes'"
        floor = "nodes, one grant at a time"
        yield FeatureCost(figure, f"{count:,} grants", total_ms / count, floor, single_ms, "")


def _renew_singly(consortium: Consortium, grant_ids: list[str]) -> None:
    consumer = consortium.cluster[CONSUMER].client("steward")
    for grant_id in grant_ids:
        grant = consumer.get(f"/v1/grants/{grant_id}", consistent="true")
        names = ("provider", "dataset", "fields", "purpose", "legal_basis")
        body = {name: grant[name] for name in names}
        consumer.post(
            f"/v1/grants/{grant_id}/amend", body | {"valid_until_ms": grant["valid_until_ms"] + 1}
        )
        provider = consortium.cluster[grant["provider"]].client("steward")
        provider.post(f"/v1/grants/{grant_id}/approve", {}, version=grant["version"] + 1)


def measure_inbox(consortium: Consortium) -> Iterator[FeatureCost]:
    """Open the consumer's Inbox when all of its grants are new, beside a page of the catalogue."""
    catalogue, old_datasets, old_grants = Catalogue(consortium.settings.is_other_shape), 0, 0
    sizes = zip(consortium.get_sizes(200, 2_000), consortium.get_sizes(500, 5_000), strict=True)
    for datasets, grants in sizes:
        catalogue.add(consortium, range(old_datasets, datasets), range(old_grants, grants))
        old_datasets, old_grants = datasets, grants
        with closing(open_console(consortium, CONSUMER)) as browser:

            def measure(path: str, expected: str) -> float:
                assert expected in browser.get(path).raise_for_status().text
                consortium.create_meter()  # waits until the nodes are idle
                show = partial(browser.get, path)
                return median(measure_node_ms(consortium, CONSUMER, show) for _ in range(RUNS))

            inbox_ms = measure("/console/inbox", "concordat grant amend")
            plain_ms = measure("/console/catalogue", "Register 0")
        size = f"{grants:,} grants"
        yield FeatureCost("Inbox, node's CPU ms", size, inbox_ms, "catalogue page", plain_ms, "")


ROWS = {
    "table": measure_table,
    "search": measure_searches,
    "apply": measure_apply,
    "renewal": measure_renewals,
    "inbox": measure_inbox,
}
