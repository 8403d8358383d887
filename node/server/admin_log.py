"""Changes that administrators make at a node: tokens, sources, settings and backups. And sign-ins.

Each minute the node compares what it uses with what it has put on the ledger. So it also finds
changes that were made in an editor, or while it did not run. It cannot know who made them. The
ledger gets names, but no values.

It also notes who signed in to the pages in the browser since then, by pseudonym. If it is killed
within that minute, these sign-ins are not noted.
"""

import asyncio
import json
from dataclasses import fields
from typing import Any

import structlog

from contracts.admin_events import ABOUT_LENGTH_MAX, ABOUT_MAX, AdminEvent
from contracts.consortium import department_of_key
from contracts.consortium import node as state_of
from ledger.codec import text_fault
from node.config import SECTIONS
from node.credentials.record_signer import UnsignedRecord
from node.credentials.tokens import Token
from node.replica.errors import NodeError
from node.replica.ports import Accepted
from node.system.files import write_whole
from node.system.periodic import run_periodically
from node.tasks.department import Department
from node.tasks.health_checks import backup_ms

NOTE_S = 60.0
"""Seconds between two looks. Each leaves at most one record of changes, and one for each person who
signed in."""

LAST_S = 5.0
"""Limit of the seconds that a stopping node takes to note sign-ins. Tokens and settings can wait
for the next start."""

TABLES = ("peers", "witnesses", "guests", "roles")
"""Sections of the configuration that are noted as a whole."""

NOTED_FILE = "noted.json"
"""The file in the folder `node.spool`: digests of what is on the ledger, by name.

Without it, the node notes everything anew.
"""

log = structlog.get_logger("concordat")


class AdminLog:
    """The changes at one node, of one department's things."""

    def __init__(self, service: Department) -> None:
        self._service = service
        self._path = service.config.path(service.config.node.spool) / NOTED_FILE
        self._noted = self._read()

    async def run(self) -> None:
        """Note changes each minute, until the task is cancelled. Then note the last sign-ins."""
        try:
            await run_periodically(self._try_note, interval_s=NOTE_S, delay_s=NOTE_S)
        finally:
            try:
                async with asyncio.timeout(LAST_S):
                    await self._note_sign_ins()
            except Exception as error:  # noqa: BLE001 - another one would replace the cancellation
                log.warning("the last sign-ins are not noted", error=repr(error))

    async def _try_note(self) -> None:
        try:
            await self.note()
        except NodeError as error:
            log.warning("changes are not noted", error=str(error), remedy=error.remedy)

    async def note(self) -> None:
        """Put the sign-ins since the last look on the ledger, and as many changes as fit into one
        record.

        It waits until the record's outcome is known, so that an outage leaves no second one.
        Raises NodeError if a file cannot be read or written.
        """
        node = self._service.node
        known = state_of(node.view(), node.identity.node_id)
        if known is None or known.retired_height is not None or node.out_of_service:
            return
        author = self._service.author
        if department_of_key(node.view(), author.identity.record_key) != author.department:
            return  # a guest that has not given its host a key yet
        await self._note_sign_ins()
        removed = set(self._service.tokens.gone)
        present, gone = self._present(), set(map(_named, removed))
        changed = [
            name
            for name in sorted(gone | present.keys() | self._noted.keys())
            if name in gone or self._noted.get(name) != present.get(name)
        ][:ABOUT_MAX]
        if not changed:
            return
        about = tuple(
            f"{_change(name in self._noted, name in present)} {name}"[:ABOUT_LENGTH_MAX]
            for name in changed
        )
        draft = UnsignedRecord("node.act", AdminEvent("node-changed", about, ""), "operator")
        record = self._service.author.build(draft).to_bytes()
        outcome = await node.submit(record, wait="certified", timeout_s=None)
        if not isinstance(outcome, Accepted):
            log.warning("changes are not on the ledger yet", changes=about)
            return
        for name in changed:
            self._noted.pop(name, None)
            if name in present:
                self._noted[name] = present[name]
        self._service.tokens.gone -= {each for each in removed if _named(each) in changed}
        write_whole(self._path, json.dumps(self._noted, indent=1).encode(), mode=0o600)

    async def _note_sign_ins(self) -> None:
        """Put a record of each sign-in on the ledger, with the person as its actor."""
        who = sorted(self._service.signed_in)
        if not who:
            return
        drafts = [
            UnsignedRecord("node.act", AdminEvent("signed-in", (role,), ""), _recordable(actor))
            for actor, role in who
        ]
        outcomes = await self._service.node.submit_all(
            [self._service.author.build(draft) for draft in drafts],
            wait="certified",
            timeout_s=None,
        )
        for each, outcome in zip(who, outcomes, strict=True):
            if isinstance(outcome, Accepted):
                self._service.signed_in.discard(each)

    def _present(self) -> dict[str, str]:
        """Return digests of what the node uses now, by name."""
        config = self._service.config
        found: dict[str, Any] = {
            _named(token): (token.sha256, token.expires_at_ms, token.datasets)
            for token in self._service.tokens.all()
        }
        for name, source in config.sources.items():
            found[f"source {_recordable(name)}"] = source
        found |= {f"setting {name}": getattr(config, name) for name in TABLES}
        for section, form in SECTIONS.items():
            for entry in fields(form):
                value = getattr(getattr(config, section), entry.name)
                if value != entry.default:
                    found[f"setting {section}.{entry.name}"] = value
        backup = backup_ms(config)
        if backup is not None:
            found["backup"] = backup
        derive = self._service.author.identity.derive
        return {
            name: derive("noted", repr(value).encode()).hex()
            for name, value in found.items()
            if value != {}
        }

    def _read(self) -> dict[str, str]:
        try:
            noted: dict[str, str] = json.loads(self._path.read_bytes())
            return dict(noted)
        except (OSError, ValueError, TypeError):
            return {}


def _named(token: Token) -> str:
    return f"token {_recordable(token.name)} ({token.role})"


def _recordable(name: str) -> str:
    """Return a name in a form that a record may have."""
    return name if text_fault(name) is None else ascii(name)


def _change(was_there: bool, is_there: bool) -> str:
    """Return the word for a change. A token may come and go between two looks."""
    if was_there:
        return "changed" if is_there else "removed"
    return "new" if is_there else "new and removed"
