"""`node.console.frame`: answers to people without a session, and to wrong addresses."""

from pathlib import Path

import httpx2
import node_loop
import pytest
from founding import founded

from node.config import load_config
from node.console.answers import BYTES_MAX, COUNT_MAX, FormAnswers, WrittenPage
from node.console.frame import Console
from node.http import edge
from node.http.app import make_app
from node.http.problems import blocks_missing
from node.http.tokens import Tokens, holder
from node.server import running


@pytest.mark.parametrize(
    ("path", "status", "words"),
    [
        ("/console/waiting", 401, "Sign in"),
        ("/console/nowhere", 404, "There is nothing here."),
        ("/console/sign-in/return", 404, "There is nothing here."),
        ("/docs", 200, "Programs use"),
    ],
)
def test_each_address_has_a_page(tmp_path: Path, path: str, status: int, words: str) -> None:
    async def asked() -> httpx2.Response:
        async with running(load_config(founded(tmp_path) / "node.toml")) as service:
            transport = httpx2.ASGITransport(make_app(service))
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                return await client.get(path)

    answer = node_loop.run(asked())
    assert answer.status_code == status
    assert words in answer.text


@pytest.mark.parametrize("lacks_blocks", [False, True])
def test_a_person_without_a_place_reads_a_short_text_that_takes_no_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, lacks_blocks: bool
) -> None:
    async def no_thread(*_: object) -> None:
        raise AssertionError("a thread writes the answer")

    def check_whole(*_: object) -> None:
        if lacks_blocks:
            raise blocks_missing(3)

    async def asked() -> httpx2.Response:
        folder = founded(tmp_path)
        secret = Tokens(folder / "tokens.json").add(name="ann", role="steward", expires_at_ms=2**62)
        async with running(load_config(folder / "node.toml")) as service:
            app = make_app(service)
            transport = httpx2.ASGITransport(app)
            async with httpx2.AsyncClient(transport=transport, base_url="http://node") as client:
                form = {"secret": secret}
                entered = await client.post(
                    "/console", data=form, headers={"origin": "http://node"}
                )
                assert entered.status_code == 303
                monkeypatch.setattr(Console, "in_thread", no_thread)
                monkeypatch.setattr(edge, "REFUSAL_S", 0.0)
                monkeypatch.setattr(edge.Edge, "_check_whole", check_whole)
                ann = holder(service.author.department, "ann")
                places_max = service.node.config.http.reads_max
                with app._reads.place(ann, places_max=places_max, count=places_max // 2 + 1):
                    return await client.get("/console/city")

    answer = node_loop.run(asked())
    assert answer.status_code == 429
    assert answer.headers["retry-after"] == "1"
    assert answer.text.endswith("Try again a moment later.")


@pytest.mark.parametrize(("count", "size"), [(COUNT_MAX, 1), (32, BYTES_MAX // 32)])
def test_a_newcomer_gets_an_answer_when_all_room_is_taken(count: int, size: int) -> None:
    answers, page = FormAnswers(), bytes(size)
    for number in range(count + 10):
        key = answers.keep(WrittenPage(f"person {number}", "session", 200, page))
        assert answers.find(key, "session") is not None


def test_a_persons_answers_replace_her_own_first() -> None:
    answers = FormAnswers()
    others = [
        answers.keep(WrittenPage(f"person {number}", "theirs", 200, b""))
        for number in range(COUNT_MAX - 1)
    ]
    for number in range(10):
        key = answers.keep(WrittenPage("ann", f"session {number}", 200, b""))
        assert answers.find(key, f"session {number}") is not None
    assert all(answers.find(each, "theirs") is not None for each in others)
