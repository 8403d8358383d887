"""Fills a cluster with the demo's data, so that pages and screenshots have realistic content."""

import inspect

import demo.cluster
from demo import datasets, story
from demo.datasets import DATASETS, build_offer
from demo.sources import Person, generate_people, write_residents
from demo.story import PURPOSES
from demo.summary import Summary

from support.cluster import Cluster

__all__ = [
    "DATASETS",
    "PURPOSES",
    "Person",
    "add_residents_source",
    "build_offer",
    "generate_people",
    "play_opening_scenes",
    "read_demo_source",
    "share_residents",
]


def play_opening_scenes(cluster: Cluster) -> dict[str, str]:
    """Start the five default departments, and have them publish, grant and exchange data.

    Returns:
        The ID of each consumer's first grant.
    """
    state = story.Story(cluster, Summary())
    story.connect_sources(state)
    story.start_nodes(state)
    story.publish_datasets(state)
    story.approve_grant(state)
    story.decide_bus_passes(state)
    story.book_trip(state)
    story.exceed_grant(state)
    story.run_concurrent_exchanges(state)
    return state.grants


def add_residents_source(cluster: Cluster) -> None:
    """Give `civil-affairs` a register of `generate_people()`. Call before starting the nodes."""
    write_residents(cluster["civil-affairs"].folder / "residents.db")
    table = {"kind": "sql", "dataset": "residents", "table": "residents"}
    cluster.add_source("civil-affairs", table | {"url": "sqlite:///residents.db"})


def share_residents(cluster: Cluster) -> str:
    """Publish the register, grant `housing` access to it, and return the grant's ID."""
    cluster["civil-affairs"].client("steward").post("/v1/datasets", DATASETS["civil-affairs"])
    state = story.Story(cluster, Summary())
    story.approve_grant(state)
    return state.grants["housing"]


def read_demo_source() -> str:
    """Return the source code that contains every title and description that the scenes publish."""
    return "".join(inspect.getsource(module) for module in (demo.cluster, datasets, story))
