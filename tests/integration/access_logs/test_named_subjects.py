"""A provider with a modified node cannot hide an exchange from a person whom the request names."""

import secrets
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support import services
from support.node_pair import PURPOSE, Pair, catch_up, create_grant, run
from support.pair_servers import add_token, serve
from support.provider_pipeline import FIELDS, MARRIAGES, write_source
from support.service_pair import run_with_service
from support.services import JSON, RegistryService, Reply

from audit.openings import OpenedGroup, Opening, parse_opening
from contracts.catalogue import DatasetOffer
from contracts.services import Operation, Service, SubjectLocator
from contracts.usage_index_proofs import OpenedTags, get_matching_tags
from ledger.codec import encode
from ledger.vrf import VrfKey
from node.admin.dev import _submit
from node.gateway.exchange.consumer.client import DataRequest
from node.gateway.exchange.errors import ExchangeRefused
from node.gateway.exchange.provider.response_builder import PreparedResponse, ResponseBuilder
from node.gateway.exchange.vault.entries import ConsumerEntry, ProviderEntry

pytestmark = pytest.mark.slow

ANNA, CARL, OTHER = "SYN-0001", "SYN-0003", "SYN-0009"

Subjects = Mapping[str, frozenset[str]]
Lie = Callable[[pytest.MonkeyPatch], None]


def tag_instead(change: Callable[[Subjects], Subjects]) -> Lie:
    """Build a consistent receipt and proofs, as if the request had named other persons."""
    honest = ResponseBuilder._tag_subjects

    def tag(builder: ResponseBuilder, grant: Any, key: Any, job: Any) -> None:
        job.adapter.subjects, job.named = change(job.adapter.subjects), change(job.named)
        honest(builder, grant, key, job)

    return lambda patch: patch.setattr(ResponseBuilder, "_tag_subjects", tag)


def use_unrecorded_key(patch: pytest.MonkeyPatch) -> None:
    honest = ResponseBuilder._tag_subjects

    def tag(builder: ResponseBuilder, grant: Any, key: Any, job: Any) -> None:
        other = type(key)(key.grant_id, key.epoch, VrfKey(secrets.token_bytes(32)), key.period)
        honest(builder, grant, other, job)

    patch.setattr(ResponseBuilder, "_tag_subjects", tag)


def alter(attribute: str, change: Callable[[Any], Any]) -> Lie:
    """Change one part of an honest response before its receipt is submitted."""
    honest = ResponseBuilder._build_response

    def build(*arguments: Any, **options: Any) -> PreparedResponse:
        prepared = honest(*arguments, **options)
        setattr(prepared, attribute, change(getattr(prepared, attribute)))
        return prepared

    return lambda patch: patch.setattr(ResponseBuilder, "_build_response", build)


LIES: dict[str, Lie] = {
    "another person": tag_instead(
        lambda found: {OTHER if name == ANNA else name: each for name, each in found.items()}
    ),
    "no tag": tag_instead(lambda found: {name: found[name] for name in found.keys() - {ANNA}}),
    "nobody": tag_instead(lambda _: {}),
    "no fields": tag_instead(lambda found: {**found, ANNA: frozenset()}),
    "fewer fields": tag_instead(lambda found: {**found, ANNA: frozenset(sorted(found[ANNA])[1:])}),
    "another key": use_unrecorded_key,
    "no proofs": alter("subject_proofs", lambda _: None),
    "no leaves": alter("subject_proofs", lambda proofs: replace(proofs, blinding=None, leaves=())),
    "another root": alter("receipt", lambda receipt: replace(receipt, subjects_root=b"\x01" * 32)),
    "no root": alter("receipt", lambda each: replace(each, subjects=0, subjects_root=bytes(32))),
    "count of 0": alter("receipt", lambda receipt: replace(receipt, subjects=0)),
    "unrounded count": alter("receipt", lambda receipt: replace(receipt, subjects=11)),
    "larger count": alter("receipt", lambda receipt: replace(receipt, subjects=20)),
}


async def list_outcomes(attempt: Callable[[], Awaitable[str]]) -> dict[str, str]:
    """Return the outcome of a request to an honest provider, and under each lie."""
    outcomes = {"honest": await attempt()}
    for name, lie in LIES.items():
        with pytest.MonkeyPatch.context() as patch:
            lie(patch)
            outcomes[name] = await attempt()
    return outcomes


EXPECTED = {"honest": "released"} | dict.fromkeys(LIES, "receipt-mismatch")


@dataclass
class Marriages:
    """A table in which Anna and Carl each have a row that names the other as the spouse."""

    pair: Pair
    grant_id: bytes

    @classmethod
    async def publish(cls, pair: Pair, folder: Path, patch: pytest.MonkeyPatch) -> Marriages:
        rows = [(ANNA, "Hill", 1, CARL, 2), (CARL, "Hill", 2, ANNA, 1)]
        source = write_source(folder / "marriages.csv", rows)
        patch.setattr(pair.provider.provider._builder._sources, "for_dataset", lambda _: source)
        offer = DatasetOffer("marriages", "personal", "conditional", True)
        await _submit(pair.provider, "dataset.publish", offer, None, document=encode(MARRIAGES))
        grant_id = await create_grant(pair, dataset="marriages", fields=tuple(sorted(FIELDS)))
        await catch_up(pair)
        return cls(pair, grant_id)

    async def query(self, fields: tuple[str, ...], where: dict[str, Any]) -> bytes:
        request = DataRequest(self.grant_id, PURPOSE, "case", {"where": where}, fields, "tester")
        response = await self.pair.consumer.consumer.exchange(request, timeout_s=45.0)
        response.close()
        return response.exchange_id


@pytest.mark.parametrize(
    ("fields", "where"),
    [
        (("income",), {"person": ANNA}),
        (("income", "spouse"), {"person": ANNA}),
        (("income", "spouse"), {"person": ANNA, "income": 7}),
        (("income", "spouse_income"), {"spouse": ANNA}),
        (("income", "spouse_income"), {"person": {"in": [CARL, ANNA]}}),
    ],
    ids=["plain", "with spouse", "no rows", "as the spouse", "in two roles"],
)
def test_provider_cannot_hide_lookup_in_table(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fields: tuple[str, ...], where: Any
) -> None:
    async def scenario(pair: Pair) -> None:
        table = await Marriages.publish(pair, tmp_path, monkeypatch)

        async def attempt() -> str:
            try:
                await table.query(fields, where)
            except ExchangeRefused as error:
                return error.code
            return "released"

        assert await list_outcomes(attempt) == EXPECTED

    run(tmp_path, scenario)


def test_consumer_gets_only_the_leaves_of_named_persons(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        table = await Marriages.publish(pair, tmp_path, monkeypatch)
        exchange_id = await table.query(("spouse_income",), {"person": ANNA})
        served, kept = (
            each.vault.entries.get(exchange_id) for each in (pair.provider, pair.consumer)
        )
        assert isinstance(served, ProviderEntry) and isinstance(kept, ConsumerEntry)
        assert kept.subjects is not None and len(kept.subjects.leaves) == 1
        [spouse] = [group.tags[0] for group in served.subjects if "spouse_income" in group.fields]
        received = encode(kept.subjects)
        assert served.subjects_blinding not in received and spouse not in received

    run(tmp_path, scenario)


def test_second_role_of_named_person_is_opened_to_auditors_and_recounters(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        table = await Marriages.publish(pair, tmp_path, monkeypatch)
        exchange_id = await table.query(("spouse_income",), {"person": {"in": [ANNA, CARL]}})
        served, [receipt] = pair.provider.vault.entries.get(exchange_id), pair.receipts()
        assert isinstance(served, ProviderEntry)
        [group], blinding = served.subjects, served.subjects_blinding
        assert group.fields == ("person", "spouse_income")
        assert group.further_fields == ("spouse_income",)
        ledger_id = pair.provider.node.first_ledger_id
        assert get_matching_tags(ledger_id, receipt, OpenedTags(blinding, (group,))) == (group,)
        groups = [OpenedGroup.from_group(group)]
        opening = Opening(exchange_id.hex(), table.grant_id.hex(), groups, blinding.hex())
        assert parse_opening(opening.to_line()).opens(ledger_id, receipt.subjects_root)

    run(tmp_path, scenario)


def test_lookup_may_name_as_many_persons_as_two_conditions_list(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(pair: Pair) -> None:
        table = await Marriages.publish(pair, tmp_path, monkeypatch)
        numbers = [f"SYN-{number:06}" for number in range(2000)]
        where = {"person": {"in": numbers[:1000]}, "spouse": {"in": numbers[1000:]}}
        await table.query(("income",), where)
        assert [receipt.subjects for receipt in pair.receipts()] == [2000]
        too_many = where | {"person": where["person"] | {"=": ANNA}}
        with pytest.raises(ExchangeRefused, match="name at most 2000 persons"):
            await table.query(("income",), too_many)

    run(tmp_path, scenario)


@pytest.mark.parametrize("finds_others", [False, True])
@pytest.mark.parametrize(("method", "status"), [("GET", 200), ("GET", 404), ("PUT", 200)])
def test_provider_cannot_hide_service_call(
    tmp_path: Path, method: Any, status: int, finds_others: bool
) -> None:
    is_write = method == "PUT"
    operation = Operation(
        "call",
        "write" if is_write else "read",
        method,
        "/residents/{ssn}",
        request_types=(JSON,) if is_write else (),
        request_subjects=(SubjectLocator("path", "ssn"),),
        response_subjects=(SubjectLocator("json", "$.spouse"),) if finds_others else (),
    )

    async def scenario(pair: Pair, service: RegistryService) -> None:
        await services.grant_service(pair.provider, pair.consumer, ("call",))
        body = f'{{"spouse": "{CARL}"}}'.encode()
        service.respond = lambda _: Reply(body, status=status)
        async with serve(pair, add_token(pair)) as http:

            async def attempt() -> str:
                url = f"/v1/services/registry/persons/residents/{ANNA}"
                response = await http.request(method, url, json={} if is_write else None)
                if response.content == body:
                    return "released"
                return "receipt-mismatch" if "receipt-mismatch" in response.text else response.text

            assert await list_outcomes(attempt) == EXPECTED

    description = services.describe_service(
        Service("rest", services.SERVICE.description_digest, (operation,))
    )
    run_with_service(tmp_path, scenario, description=description)
