"""`node.console.views.publish_dataset`: what a changed form makes of a published dataset."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from demo.cluster import Cluster
from starlette.datastructures import FormData
from support import event_loop
from support.console_client import console_session
from support.in_process_cluster import bootstrap_cluster

from contracts.catalogue import Dataset, DatasetOffer, get_dataset
from node.config import load_config
from node.console.views import publish_dataset as publishing
from node.http.problems import Problem
from node.http.routes.catalogue import publish_dataset
from node.http.schemas.sharing import DatasetBody, PublishResult
from node.server.wiring import run_node

OFFER = DatasetOffer("spans", "internal", "open", False, (), (b"\x07" * 32,), "external")
KNOWN = Dataset(
    publisher="taxes",
    offer=OFFER,
    title="Spans",
    fields=(("span", "text"),),
    subject_field=None,
    document=bytes(32),
    version=3,
    status="offered",
    changed_height=9,
    derivations=1,
)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, DatasetBody]]:
    """The datasets that the page has published or changed, in order."""
    found: list[tuple[str, DatasetBody]] = []

    async def publish(_: Any, __: Any, wanted: DatasetBody, ___: Any) -> Any:
        found.append(("publish", wanted))
        return SimpleNamespace(warnings=[])

    async def change(_: Any, __: Any, ___: str, wanted: DatasetBody, ____: Any) -> Any:
        found.append(("change", wanted))
        return SimpleNamespace(warnings=[])

    monkeypatch.setattr(publishing, "publish_dataset", publish)
    monkeypatch.setattr(publishing, "change_dataset", change)
    monkeypatch.setattr(publishing, "get_dataset", lambda *_: KNOWN)
    return found


def send(version: int, *, first_try: object = None) -> None:
    """Send the form that a person opened at this version."""
    terms = {"classification": "internal", "sharing": "open", "title": "Bridges"}
    form = {
        "version": str(version),
        "idempotency_key": "k",
        "field": "span",
        "type.span": "text",
        **terms,
    }
    author = SimpleNamespace(department="taxes", find_first_attempt=lambda *_: first_try)
    department = SimpleNamespace(node=SimpleNamespace(view=lambda: None), signer=author)
    visit: Any = SimpleNamespace(
        form=FormData(form), department=department, token=SimpleNamespace(name="ann"), _=str
    )
    asyncio.run(publishing._submit_dataset(visit, "spans"))


def test_a_changed_dataset_keeps_its_origins_and_who_carries_it(
    sent: list[tuple[str, DatasetBody]],
) -> None:
    send(3)
    [(kind, wanted)] = sent
    assert (kind, wanted.title) == ("change", "Bridges")
    assert (wanted.derived_from, wanted.delivery) == (["07" * 32], "external")


@pytest.mark.parametrize("version", [0, 2])
def test_a_form_from_before_the_last_change_is_refused(
    sent: list[tuple[str, DatasetBody]], version: int
) -> None:
    with pytest.raises(Problem) as refused:
        send(version)
    assert refused.value.kind == "edit-conflict"
    assert sent == []


def test_a_form_that_is_sent_twice_publishes_once(sent: list[tuple[str, DatasetBody]]) -> None:
    """The second time, the dataset is there already."""
    send(0, first_try=object())
    assert [kind for kind, _ in sent] == ["publish"]


def test_a_form_keeps_what_was_typed_and_who_decides(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The dataset has no source now, and its co-approver is suspended."""
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau", "taxes": "Tax Office"})
    bootstrap_cluster(cluster, voters=["taxes"])
    form = {"classification": "public", "sharing": "open", "field": "span", "type.span": "text"}
    form |= {"approver": "housing", "version": "0", "title": "Bridges"}

    async def warned(*given: Any) -> PublishResult:
        done = await publish_dataset(*given)
        assert isinstance(done, PublishResult)
        return done.model_copy(update={"warnings": ["there is no column span"]})

    monkeypatch.setattr(publishing, "publish_dataset", warned)

    async def scene() -> None:
        async with (
            run_node(load_config(cluster["taxes"].folder / "node.toml")) as department,
            console_session(department, "steward") as visit,
        ):
            long = "\u6865" * 256 * 46
            page = await visit(
                "/console/publish/spans", **form | {"title": "", "meaning.span": long}
            )
            assert page.status_code == 422
            assert long in page.text and "This field is required." in page.text

            page = await visit("/console/publish/spans", **form, idempotency_key="k1")
            assert "its source cannot supply all of it" in page.text
            assert 'value="k1"' not in page.text  # the next change is another one
            assert (
                "within 3 working days. Decide within 10 working days at the latest." in page.text
            )
            known = get_dataset(department.node.view(), "taxes", "spans")
            assert known is not None and known.offer.co_approvers == ("housing",)
            monkeypatch.setattr(publishing, "get_active_departments", lambda _: ("taxes",))
            page = await visit("/console/publish/spans", **form | {"title": "Old bridges"})
            assert "has changed since the page was opened" in page.text
            assert "title: Old bridges</textarea>" in page.text
            assert 'value="housing" checked' in page.text
            retired = SimpleNamespace(status="retired")
            monkeypatch.setattr(publishing, "get_member", lambda *_: retired)
            assert 'value="housing"' not in (await visit("/console/publish/spans")).text

    event_loop.run(scene())
