"""The production response builder with its sources, vault and spool, but without a cluster."""

import asyncio
import csv
import json
import secrets
import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, MagicMock, Mock

import msgspec
from unit.contracts.harness import CITY, CONSUMER, PROVIDER, Scenario, offer

from contracts.catalogue import Dataset, Description, Field, get_dataset
from contracts.exchanges import ExchangeRequest
from contracts.grants import Grant
from contracts.limits import Counts
from contracts.subjects import subject_tag
from ledger.codec import encode
from ledger.genesis import ResidentNumber
from ledger.vrf import VrfKey
from node.gateway.exchange.messages import CHUNK
from node.gateway.exchange.provider.authorizer import AuthorizedRequest
from node.gateway.exchange.provider.response_builder import PreparedResponse, ResponseBuilder
from node.gateway.exchange.spool import Spool
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.subjects import TagKey
from node.gateway.sources.base import Source, SourceRegistry
from node.gateway.sources.files import FileSource
from node.gateway.sources.sql import SqlSource
from node.replication.credentials.identity import create_identity
from node.replication.peers.rpc import RpcError
from node.system.threads import in_thread
from support.identifiers import resident

MARRIAGES = Description(
    title="Marriages",
    description="",
    fields=(
        Field("person", "text", ""),
        Field("district", "text", ""),
        Field("income", "integer", ""),
        Field("spouse", "text", "", about="spouse"),
        Field("spouse_income", "integer", "", about="spouse"),
    ),
    subject_field="person",
    subject_kinds=resident("person", "spouse"),
    change_field="income",
)
TWO_LETTERS = ResidentNumber("Initials", ("[A-Z]{2}",))
FIELDS = tuple(field.name for field in MARRIAGES.fields)


def write_source(path: Path, rows: Sequence[Sequence[Any]]) -> Source:
    """Write rows of MARRIAGES to a new SQLite or CSV file, depending on the suffix."""
    source = _write_file(path, rows)
    source.may_be_empty = True
    return source


def _write_file(path: Path, rows: Sequence[Sequence[Any]]) -> Source:
    if path.suffix == ".csv":
        with path.open("w", newline="") as file:
            csv.writer(file).writerows([FIELDS, *rows])
        return FileSource("marriages", path=path, file_format="csv", delimiter=",")
    columns = ", ".join(f"{field.name} {field.type}" for field in MARRIAGES.fields)
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("PRAGMA synchronous = OFF")
        database.execute(f"CREATE TABLE marriages ({columns})")
        database.executemany("INSERT INTO marriages VALUES (?, ?, ?, ?, ?)", rows)
    return SqlSource("marriages", url=f"sqlite:///{path}", table="marriages")


async def prepare(builder: ResponseBuilder, authorized: AuthorizedRequest) -> PreparedResponse:
    """Prepare the response to a query, without a bulkhead."""
    job = await builder.create_job(authorized, await builder.create_adapter(authorized))
    return await builder.prepare(await builder.apply_consents(job), in_thread)


@dataclass(frozen=True)
class Outcome:
    """The result of one request.

    Attributes:
        error: The code and detail of a refusal or failure.
        header: The receipt's counts, and whether the tags are opened.
        mode: The access mode of the receipt, or None if there is no receipt.
        tagged: The fields in the receipt's subject leaves, by identifier.
    """

    error: tuple[str, str] | None
    rows: list[list[Any]]
    header: tuple[object, ...]
    mode: str | None
    tagged: Mapping[str, tuple[str, ...]]

    @property
    def seen_by_consumer(self) -> object:
        """Everything that the consumer can observe, apart from timing and random values."""
        return self.error, self.rows, self.header, self.mode


class Pipeline:
    """A provider of MARRIAGES that can recognize the tags of the given people."""

    def __init__(
        self, directory: Path, people: Sequence[str], description: Description = MARRIAGES
    ) -> None:
        self._scenario = Scenario(replace(CITY, resident_number=TWO_LETTERS))
        self._scenario.accept(
            self._scenario.sign(
                PROVIDER, "dataset.publish", offer("marriages"), document=encode(description)
            )
        )
        self._grant = self._scenario.grant(self._scenario.add_grant(dataset="marriages"))
        self._people = people
        self._periods = count(1)
        self._vault = Vault(directory / "vault", create_identity(directory / "keys"))
        self._runner = asyncio.Runner()
        self._sources = SourceRegistry({})
        self._tag_keys = AsyncMock()
        self._limits = SimpleNamespace(
            result_bytes_max=2**20, source_timeout_ms=60_000, export_timeout_ms=60_000
        )
        node = SimpleNamespace(
            config=SimpleNamespace(limits=self._limits),
            executed_view=lambda: self._scenario.state,
            view=lambda: SimpleNamespace(
                get=self._scenario.state.get, read_description=lambda _: description
            ),
            ledger_clock=SimpleNamespace(now_ms=lambda: 0),
            metrics=MagicMock(),
            events=SimpleNamespace(height=1),
            first_ledger_id=bytes(32),
            rules=1,
        )
        self._builder = ResponseBuilder(
            node=cast("Any", node),
            sources=self._sources,
            subjects=self._vault.subjects,
            unchecked_fields=self._vault.unchecked_fields,
            spool=Spool(directory, bytes_max=2**26),
            export_spool=Spool(directory, bytes_max=2**26),
            tag_keys=self._tag_keys,
            access_log=Mock(),
            consents=Mock(),
        )

    def close(self) -> None:
        """Close the event loop and the vault."""
        self._sources.replace_all(SourceRegistry({}))
        self._runner.close()
        self._vault.close()

    @contextmanager
    def session(self, source: Source, *, rows_max: int = 100, **terms: Any) -> Iterator[Session]:
        """Serve a source under a grant with these terms in a new period, then close it."""
        request = msgspec.structs.replace(
            self._grant.request, **{"fields": tuple(sorted(FIELDS))} | terms
        )
        grant = msgspec.structs.replace(self._grant, request=request)
        key = TagKey(grant.grant_id, 1, VrfKey(secrets.token_bytes(32)), next(self._periods))
        self._tag_keys.get_or_create.return_value = key
        self._limits.result_rows_max = rows_max
        self._sources.replace_all(SourceRegistry({"marriages": source}))
        people = {subject_tag(key.prover, grant.grant_id, name): name for name in self._people}
        dataset = get_dataset(self._scenario.state, PROVIDER, "marriages")
        assert dataset is not None
        with closing(source):
            yield Session(self._runner, self._builder, grant, dataset, people)


@dataclass
class Session:
    """Consecutive requests under one grant."""

    runner: asyncio.Runner
    builder: ResponseBuilder
    grant: Grant
    dataset: Dataset
    people: Mapping[bytes, str]
    used: Counts = Counts()

    def request(self, fields: Sequence[str], query: Mapping[str, Any]) -> Outcome:
        """Prepare a response, and apply the grant's quotas to it as the provider does."""
        terms, zeros = self.grant.request, bytes(32)
        request = ExchangeRequest(
            *(1, zeros, self.grant.grant_id, secrets.token_bytes(32), CONSUMER, zeros, 1),  # type: ignore[arg-type]
            *(terms.purpose, tuple(fields), json.dumps(query).encode(), zeros, zeros, 0),
        )
        try:
            prepared = self.runner.run(
                prepare(self.builder, AuthorizedRequest(request, self.grant, self.dataset))
            )
        except RpcError as error:
            return Outcome((error.code, error.detail), [], (), None, {})
        refusal = terms.limits.find_quota_refusal(
            self.used.plus(prepared.exact_amount), name="grant"
        )
        if refusal is not None:
            prepared = self.builder.replace_with_refusal(
                prepared, RpcError(refusal.code, refusal.detail)
            )
        self.used = self.used.plus(prepared.exact_amount)
        return self._observe(prepared)

    def _observe(self, prepared: PreparedResponse) -> Outcome:
        result, receipt, denied = prepared.result, prepared.receipt, prepared.denied
        chunks = [result.chunk(number) for number in range(result.count)]
        if prepared.media_type == "text/csv":
            rows: list[list[Any]] = list(csv.reader(b"".join(chunks).decode().splitlines()))
        else:
            rows = [list(row) for chunk in chunks for row in CHUNK.decode(chunk).rows]
        result.discard()
        assert prepared.vault_entry is not None
        counts = (receipt.rows, receipt.size_bytes, receipt.subjects)
        return Outcome(
            None if denied is None else (denied.code, denied.detail),
            rows,
            (*counts, prepared.subject_proofs is not None),
            prepared.terms.mode,
            {
                self.people[tag]: group.fields
                for group in prepared.vault_entry.entry.subjects
                for tag in group.tags
            },
        )
