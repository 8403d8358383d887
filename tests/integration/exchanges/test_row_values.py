"""Row values arrive as the source has them, although the ledger would refuse them as text."""

import re
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from concordat_client import AsyncClient
from support.node_pair import Pair, run
from support.pair_servers import add_token, serve
from support.services import APPLICATION, PURPOSE
from support.table_sharing import Departments, describe

from audit.proofs.verify import check_proof

pytestmark = pytest.mark.slow

TEXTS = (
    "Flat 2\r\n3 Sample Lane",
    "张\U0002ebf0\uffff",
    "a\0b\x1b[2J\x85",
    "Rene\u0301 \uf900",
    "a" + "\u0301" * 40,
)
# A query may not name a person by a number with control characters.
ROWS = [["SYN-" + re.sub("[\0-\x1f\x85]", "", text), text] for text in TEXTS]


def replace_residents(folder: Path) -> None:
    with closing(sqlite3.connect(folder / "registry" / "residents.db")) as database, database:
        database.execute("DELETE FROM residents")
        database.executemany("INSERT INTO residents (id_number, name) VALUES (?, ?)", ROWS)
    with (folder / "registry" / "node.toml").open("a") as config:
        config.write(
            '[sources.people]\nkind = "sql"\ndataset = "people"\n'
            'url = "sqlite:///residents.db"\ntable = "residents"\n'
        )


def test_any_text_is_found_returned_replayed_and_proven(tmp_path: Path) -> None:
    async def scenario(pair: Pair) -> None:
        city = Departments(pair)
        offer = describe(id_number="text", name="text") | {"subject_kinds": {"id_number": "local"}}
        await city.publish(offer)
        grant_id = await city.grant(offer, modes=["lookup", "search"], applications=[APPLICATION])
        token, genesis = add_token(pair), tmp_path / "registry" / "genesis.json"
        async with (
            serve(pair, token) as http,
            AsyncClient(str(http.base_url), token, genesis=genesis) as client,
        ):
            exchange = partial(
                client.exchange,
                grant_id,
                purpose=PURPOSE,
                case="case",
                fields=["id_number", "name"],
            )
            for row in ROWS:
                for where in ({"id_number": row[0]}, {"name": row[1]}):
                    result = await exchange(query={"where": where})
                    assert list(map(list, result.rows)) == [row]

            query = {"where": {"id_number": {"in": [row[0] for row in ROWS]}}}
            result = await exchange(query=query)
            assert sorted(map(list, result.rows)) == sorted(ROWS)

            await client.save_bundle(result, tmp_path / "bundle.json")
        bundle = check_proof((tmp_path / "bundle.json").read_bytes(), pair.consumer.node.genesis)
        assert bundle.facts["content"] == "matches"

    run(tmp_path, scenario, prepare=replace_residents)
