"""The consortia that the workload measures.

The reference city would take days to build, so it is split in two. The *wide* consortium has its
grants, each used once a quarter. The *deep* one has a few grants, daily traffic and consents.
"""

import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from copy import copy, deepcopy
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from support.aged_consortium import AgedConsortium
from support.aged_history import Plan, last_midnight_ms, quarter_of, quarter_start_ms

from benchmarks.ageing.manual_jobs import LAUNCHER
from benchmarks.settings import AgeingSizes
from contracts.calendars import DAY_MS

WIDE_AGES = (1, 12)
DEEP_AGES = (3, 12)
"""Ages in quarters. Three are needed for one that expires, a whole one and the current one."""

OVERVIEW_AGES = (9, 12)
"""The overview compares twelve months with the twelve before, so both ages have two years."""

DEEP_GRANTS = 20


def plan_wide(sizes: AgeingSizes) -> list[Plan]:
    """Plan the wide consortium at both ages. Nothing expires, and no job is due."""
    persons = tuple(f"SYN-99999{number}" for number in range(5))
    plan = Plan(grants=sizes.grants, lookups=sizes.grants, persons=persons)
    return [replace(plan, quarters=quarters) for quarters in WIDE_AGES]


def plan_overview(sizes: AgeingSizes) -> list[Plan]:
    """Plan a consortium with all the city's grants. `usage_stats` adds its traffic."""
    return [Plan(quarters, grants=2 * sizes.grants, lookups=0) for quarters in OVERVIEW_AGES]


def plan_deep(sizes: AgeingSizes) -> list[Plan]:
    """Plan the deep consortium at both ages.

    Its history lacks yesterday, at whose end an index and the expiry of the first quarter fell due.
    """
    today_ms = last_midnight_ms()
    end_ms = today_ms - DAY_MS
    plans = []
    for quarters in DEEP_AGES:
        first_period = quarter_of(end_ms - 1) - quarters + 1
        retention_days = (today_ms - quarter_start_ms(first_period + 1)) // DAY_MS
        plan = Plan(
            quarters,
            grants=DEEP_GRANTS,
            lookups=sizes.lookups,
            consents=sizes.consents,
            retention_days=(retention_days,),
            end_ms=end_ms,
        )
        plans.append(plan)
    return plans


@contextmanager
def preserve_directory(directory: Path) -> Iterator[None]:
    """Undo all changes that the block makes to a directory."""
    with TemporaryDirectory(dir=directory.parent) as temporary:
        original = directory.rename(Path(temporary, "original"))
        try:
            shutil.copytree(original, directory)
            yield
        finally:
            shutil.rmtree(directory)
            original.rename(directory)


@contextmanager
def use_copy(aged: AgedConsortium) -> Iterator[AgedConsortium]:
    """Provide a disposable copy of a consortium, whose nodes run their jobs only on request."""
    cluster = copy(aged.cluster)
    cluster.departments = {
        name: replace(node, launcher=LAUNCHER) for name, node in cluster.departments.items()
    }
    with preserve_directory(cluster.folder):
        yield AgedConsortium(cluster, deepcopy(aged.history))
