"""Source checks: can each source serve its dataset? They run before an app asks for it.

`concordat-node doctor` and a running node use the same function. The source has to open, and the
rows of a sample have to fit the published fields. A running node raises an alarm about a source
that cannot serve. It does not end, because the ledger needs its vote.
"""

import asyncio
from typing import NamedTuple

import structlog

from contracts import catalogue
from contracts.catalogue import SourceField
from contracts.state import View
from node.errors import ConfigInvalid
from node.replica.errors import NodeError
from node.replica.ports import Alarm
from node.sources.base import Source, SourceMisbehaved, SourceUnavailable
from node.system.periodic import run_periodically
from node.tasks.department import Department

LOOK_S = 10.0
"""Seconds between two checks for sources that are new, changed or could not serve their dataset.

So a large new file is read through before an app asks for it.
"""

WAIT_S_MAX = 600.0
"""Longest pause before a source that cannot serve is read again, in seconds.

Samples are work for the source's system.
"""

OPEN_S = 60.0
"""Seconds between two attempts to open a source that could serve: a password may have changed."""

_OPEN = (
    "Is it there and running? Are its address, user and password right in `[sources]`, and may the "
    "node's user read its file? After a change of node.toml: `systemctl reload concordat`."
)
_FIT = (
    "Correct the source, or `columns` in its configuration. The type of a published field stays: "
    "for another type publish another dataset."
)

log = structlog.get_logger("concordat")


def offered_fields(view: View, publisher: str, name: str) -> tuple[SourceField, ...]:
    """Return the fields of a dataset as it is published now. An unpublished one has none."""
    known = catalogue.dataset(view, publisher, name)
    return () if known is None else _fields(known)


def _fields(known: catalogue.Dataset) -> tuple[SourceField, ...]:
    if known.status == "withdrawn":
        return ()
    return tuple(
        SourceField(name, kind, name == known.subject_field) for name, kind in known.fields
    )


def faults_of(
    dataset: str, source: Source, fields: tuple[SourceField, ...], *, names_rows: bool = False
) -> list[NodeError]:
    """Return the reasons why a source cannot serve its dataset, if there are any. Blocks.

    fields: none if the dataset is not published. Then the source only has to open. names_rows: see
    `Source.sample`. Alarms name none, because they go into logs and mails.
    """
    try:
        source.probe()
        found = source.sample(fields, names_rows=names_rows) if fields else {}
    except (SourceUnavailable, SourceMisbehaved) as error:
        return [ConfigInvalid(f"sources.{error}", remedy=_OPEN)]
    names: dict[str, list[str]] = {}
    for name, why in found.items():
        names.setdefault(why, []).append(name)
    return [
        ConfigInvalid(
            f"{dataset} cannot hand over the field {', '.join(several)}: {why}", remedy=_FIT
        )
        for why, several in names.items()
    ]


class _JudgedSource(NamedTuple):
    """A checked source. known: the source, its version and the fields that were checked.

    fits: True if it can serve its dataset. pause_s: time to the next check. again_s: when that is,
    by the loop's clock.
    """

    known: tuple[Source, object, tuple[SourceField, ...]]
    fits: bool
    pause_s: float
    again_s: float


class SourceMonitor:
    """The source checks of a running node, which reports faults as alarms."""

    def __init__(self, service: Department) -> None:
        self._service = service
        self._judged: dict[str, _JudgedSource] = {}

    async def run(self) -> None:
        """Check each source when it, its file or dataset is new, and again until it can serve.

        Then it is opened from time to time.
        """
        await run_periodically(self._look, interval_s=LOOK_S)

    async def _look(self) -> None:
        """Check the sources that are due."""
        node, about = self._service.node, self._service.unique
        present = dict(self._service.sources)
        for name in set(self._judged) - set(present):
            del self._judged[name]
            node.alarms.is_over("source-unfit", about=about(name))
        for name, source in present.items():
            try:
                await self._judge(name, source)
            except Exception:  # a source that was closed meanwhile, or a driver's own fault
                log.exception("a source could not be judged", dataset=name)

    async def _judge(self, name: str, source: Source) -> None:
        """Check the source of a dataset if it is due."""
        node, about = self._service.node, self._service.unique(name)
        now_s = asyncio.get_running_loop().time
        in_thread = self._service.sources.in_thread
        fields = offered_fields(node.view(), self._service.author.department, name)
        known = (source, await in_thread(source.version), fields)
        last = self._judged.get(name)
        if last is not None and last.known != known:
            last = None
        if last is not None and now_s() < last.again_s:
            return
        has_fitted = last is not None and last.fits  # then it only has to open
        faults = await in_thread(faults_of, name, source, () if has_fitted else fields)
        if not faults:
            pause_s = OPEN_S
        elif last is None or last.fits:
            pause_s = LOOK_S
        else:
            pause_s = min(2 * last.pause_s, WAIT_S_MAX)
        self._judged[name] = _JudgedSource(known, not faults, pause_s, now_s() + pause_s)
        if faults:
            told = " ".join(f"{fault}. {fault.remedy}" for fault in faults)
            node.alarms.stands(Alarm("source-unfit", told), about=about)
        else:
            node.alarms.is_over("source-unfit", about=about)
