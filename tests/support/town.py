"""Runs the example city for tests."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from city.town.bootstrap import Town
from city.town.registers import generate_people


@contextmanager
def run_town(departments: int, **options: Any) -> Iterator[Town]:
    """Run a city of 100 residents, in a directory that the PostgreSQL user can access."""
    with (
        TemporaryDirectory(prefix="city-test-") as folder,
        closing(Town(Path(folder), departments, **options)) as town,
    ):
        town.launch(generate_people(100, town.translator.tag), print)
        yield town
