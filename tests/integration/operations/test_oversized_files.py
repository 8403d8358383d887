"""An edition past a limit stops only its own dataset, and the steward learns the limit."""

from pathlib import Path

import pytest
from support.sibling_cluster import FIRST, Siblings, run
from support.stored_tables import save
from support.table_sharing import Departments, describe

pytestmark = pytest.mark.slow

TABLE = "person\nSYN-1\n"
WIDE = ",".join(["person", *(f"c{n}" for n in range(20_000))]) + "\nSYN-1" + ",1" * 20_000 + "\n"


def test_node_refuses_a_wide_edition_and_serves_its_other_sources(tmp_path: Path) -> None:
    async def scenario(nodes: Siblings) -> None:
        folder = nodes.cluster[FIRST].folder
        grants = {}
        for name in ("cars", "pets"):
            save(folder / f"{name}.csv", TABLE)
            with (folder / "node.toml").open("a") as file:
                file.write(f'\n[sources.{name}]\nkind = "csv"\ndataset = "{name}"\n')
                file.write(f'path = "{name}.csv"\n')
        await nodes.stop(FIRST)
        await nodes.start(FIRST)
        departments = Departments(nodes.pair(FIRST))
        for name in ("cars", "pets"):
            await departments.publish(describe(name, person="text"))
            grants[name] = await departments.grant(describe(name, person="text"))

        async def look_up(name: str) -> object:
            return await departments.where(grants[name], "person", person="SYN-1")

        save(folder / "cars.csv", WIDE)
        assert await look_up("cars") == "source-invalid-data"
        assert await look_up("pets") == ["SYN-1"]
        draft = await departments.steward.send("GET", "/v1/sources/cars")
        assert "the table has more than 1024 columns; delete some" in draft.text

        save(folder / "cars.csv", TABLE)
        assert await look_up("cars") == ["SYN-1"]

    run(tmp_path, scenario)
