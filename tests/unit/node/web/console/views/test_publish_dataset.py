"""`publish_dataset`: editing a published dataset."""

import asyncio
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from starlette.datastructures import FormData
from support import event_loop
from support.cluster import Cluster
from support.console_client import console_session, tick_waiver
from support.in_process_cluster import bootstrap_cluster, bootstrap_single_node

from contracts.catalogue import Dataset, DatasetOffer, Description, Field, get_dataset
from node.admin.server.wiring import run_node
from node.config import load_config
from node.web.console.page_context import PageContext
from node.web.console.views import publish_dataset as publishing
from node.web.handlers.datasets import publish_dataset
from node.web.handlers.problems import Problem
from node.web.handlers.schemas.sharing import DatasetBody, PublishDryRunResult, PublishResult

pytestmark = pytest.mark.slow

OFFER = DatasetOffer("spans", "internal", "open", False, (), (b"\x07" * 32,), "external")
PUBLISHED = Dataset(
    publisher="taxes",
    offer=OFFER,
    title="Spans",
    fields=(("span", "integer"),),
    subject_field=None,
    document=bytes(32),
    version=3,
    status="offered",
    changed_height=9,
    derivations=1,
)
DESCRIPTION = Description(
    "Spans",
    "",
    (Field("span", "integer", "", meaning_translations=(("de", "Meter"), ("zh-Hans", "米"))),),
    None,
    translations=(("de", "Brücken"), ("en", "Arches")),
)
NO_FINDINGS = PublishDryRunResult.model_construct(code=None, warnings=[], refusals=[])


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, DatasetBody]]:
    """The publish and change calls that the page made, in order."""
    found: list[tuple[str, DatasetBody]] = []

    async def publish(_: Any, __: Any, body: DatasetBody, options: Any, **_flags: bool) -> Any:
        if not options.dry_run:
            found.append(("publish", body))
        return NO_FINDINGS

    async def change(
        _: Any, __: Any, ___: str, body: DatasetBody, options: Any, **_flags: bool
    ) -> Any:
        if not options.dry_run:
            found.append(("change", body))
        return NO_FINDINGS

    monkeypatch.setattr(publishing, "publish_dataset", publish)
    monkeypatch.setattr(publishing, "change_dataset", change)
    monkeypatch.setattr(publishing, "get_dataset", lambda *_: PUBLISHED)
    monkeypatch.setattr(publishing, "_load_published", lambda *_: DESCRIPTION)
    monkeypatch.setattr(publishing, "_confirm_dataset", lambda *_: None)
    return found


def submit_form(version: int, *, first_try: object = None) -> None:
    """Submit a form that was opened at `version` of the dataset."""
    terms = {"classification": "internal", "sharing": "open", "title": "Bridges"}
    form = {
        "version": str(version),
        "idempotency_key": "k",
        "confirmed": "yes",
        "field": "span",
        "type.span": "integer",
        "change_field": "span",
        "translations.en": "",
        "translations.zh-Hans": "桥梁",
        "translations.zh-Hans.span": "跨度",
        **terms,
    }
    author = SimpleNamespace(find_first_attempt=lambda *_: first_try)
    department = SimpleNamespace(
        name="taxes", node=SimpleNamespace(view=lambda: None), signer=author
    )
    visit: Any = SimpleNamespace(
        form=FormData(form), department=department, token=SimpleNamespace(name="ann"), _=str
    )
    visit.text_errors = partial(PageContext.text_errors, visit)
    asyncio.run(
        publishing.submit_dataset(
            visit, "spans", partial(publishing._parse_dataset, visit, "spans")
        )
    )


def test_edit_preserves_lineage_and_delivery_mode(
    sent: list[tuple[str, DatasetBody]],
) -> None:
    submit_form(3)
    [(kind, body)] = sent
    assert (kind, body.title, body.change_field) == ("change", "Bridges", "span")
    assert (body.derived_from, body.delivery) == (["07" * 32], "external")


def test_edit_changes_submitted_translations_and_keeps_the_others(
    sent: list[tuple[str, DatasetBody]],
) -> None:
    submit_form(3)
    [(_, body)] = sent
    assert body.translations == {"de": "Brücken", "zh-Hans": "桥梁"}
    assert body.fields[0].translations == {"zh-Hans": "跨度"}
    assert body.fields[0].meaning_translations == {"de": "Meter", "zh-Hans": "米"}


@pytest.mark.parametrize("version", [0, 2])
def test_stale_form_is_rejected_as_edit_conflict(
    sent: list[tuple[str, DatasetBody]], version: int
) -> None:
    with pytest.raises(Problem) as refused:
        submit_form(version)
    assert refused.value.kind == "edit-conflict"
    assert sent == []


def test_resubmitted_form_publishes_once(sent: list[tuple[str, DatasetBody]]) -> None:
    """On the second submission the dataset already exists."""
    submit_form(0, first_try=object())
    assert [kind for kind, _ in sent] == ["publish"]


def test_form_preserves_input_and_co_approvers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The dataset has no source, and its co-approver is suspended."""
    cluster = Cluster(tmp_path, {"housing": "Housing Bureau", "taxes": "Tax Office"})
    bootstrap_cluster(cluster, voters=["taxes"])
    form = {"classification": "public", "sharing": "open", "field": "span", "type.span": "text"}
    form |= {"approver": "housing", "version": "0", "title": "Bridges"}

    async def warned(*given: Any, **options: Any) -> PublishResult | PublishDryRunResult:
        done = await publish_dataset(*given, **options)
        if isinstance(done, PublishDryRunResult):
            return done
        return done.model_copy(
            update={"warnings": ["there is no column span", "ADD INDEX (`a b`);"]}
        )

    monkeypatch.setattr(publishing, "publish_dataset", warned)
    folder = cluster["taxes"].folder
    (folder / "trees.csv").write_text("species\noak\n")
    with (folder / "node.toml").open("a") as file:
        file.write('\n[sources.trees]\nkind = "csv"\ndataset = "trees"\npath = "trees.csv"\n')

    async def scenario() -> None:
        async with (
            run_node(load_config(cluster["taxes"].folder / "node.toml")) as department,
            console_session(department, "steward") as visit,
        ):
            page = await visit("/console/publish/trees")  # an unpublished source
            assert page.status_code == 200 and 'name="type.species"' in page.text

            long = "\u6865" * 256 * 46
            page = await visit(
                "/console/publish/spans", **form | {"title": "", "meaning.span": long}
            )
            assert page.status_code == 422
            assert long in page.text and "This field is required." in page.text

            page = await visit("/console/publish/spans", **form, idempotency_key="k1")
            assert "its source needs attention" in page.text
            assert "ADD INDEX (`a b`);" in page.text
            assert 'value="k1"' not in page.text  # the next edit gets a new idempotency key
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

    event_loop.run(scenario())


@pytest.mark.parametrize(
    ("content", "reason", "remedy"),
    [
        (None, "could not be checked", {"skip_source_check": ""}),
        ("code\nSYN-1\nSYN-2\nSYN 3\n", "1 in code", {"accepted_malformed": "1"}),
    ],
)
def test_source_is_checked_before_anything_is_written(
    tmp_path: Path, content: str | None, reason: str, remedy: dict[str, str]
) -> None:
    folder = bootstrap_single_node(tmp_path)
    if content:
        (folder / "people.csv").write_text(content)
    with (folder / "node.toml").open("a") as file:
        file.write('\n[sources.people]\nkind = "csv"\ndataset = "people"\npath = "people.csv"\n')
    form = {"classification": "personal", "sharing": "conditional", "title": "People"}
    form |= {"field": "code", "type.code": "text", "subject": "code", "version": "0"}
    form |= {"subject_kind": "resident"}

    async def scenario() -> None:
        async with (
            run_node(load_config(folder / "node.toml")) as department,
            console_session(department, "steward") as visit,
        ):
            page = await visit("/console/publish/people", **form)
            assert reason in page.text and f'name="{min(remedy)}"' in page.text
            assert get_dataset(department.node.view(), department.name, "people") is None
            await visit("/console/publish/people", **form | remedy | tick_waiver(page))
            assert get_dataset(department.node.view(), department.name, "people") is not None

    event_loop.run(scenario())


def test_register_with_its_own_key_needs_an_answer_for_each_number(tmp_path: Path) -> None:
    folder = bootstrap_single_node(tmp_path)
    (folder / "cars.csv").write_text("plate,owner\n17,SYN-1\n")
    with (folder / "node.toml").open("a") as file:
        file.write('\n[sources.cars]\nkind = "csv"\ndataset = "cars"\npath = "cars.csv"\n')
    form: dict[str, Any] = {"classification": "personal", "sharing": "conditional", "version": "0"}
    form |= {"title": "Cars", "field": ["plate", "owner"], "subject": "plate"}
    form |= {"type.plate": "integer", "type.owner": "text"}
    steps = [
        ({}, "Select which number identifies the person."),
        ({"subject_kind": "local"}, "does it hold the resident number?"),
        ({"subject_kind": "local", "kind.owner": "resident"}, "make owner the subject field"),
    ]

    async def scenario() -> None:
        async with (
            run_node(load_config(folder / "node.toml")) as department,
            console_session(department, "steward") as visit,
        ):
            for answers, question in steps:
                page = await visit("/console/publish/cars", **form | answers)
                assert page.status_code == 422 and question in page.text
            answers = {"subject": "owner", "subject_kind": "resident", "kind.plate": "local"}
            await visit("/console/publish/cars", **form | answers)
            page = await visit(f"/console/catalogue/{department.name}/cars")
            assert "“owner” holds the ID number." in page.text
            assert "“plate” holds an identifier other than the ID number." in page.text

    event_loop.run(scenario())
