"""Admin audit log: records configuration changes, backups and console sign-ins on the ledger.

Once a minute, the node compares its current tokens, sources, settings and latest backup with what
it has already logged. It therefore also detects changes made in an editor or while it was stopped,
but it cannot know who made them. Only names are logged, never values.

Sign-ins are logged by pseudonym. If the process is killed, those of the last minute are lost.
"""

import asyncio
import json
import re
from dataclasses import fields
from typing import Any

import structlog

from common.typed_numbers import mask_numbers
from contracts.admin_events import ABOUT_LENGTH_MAX, ABOUT_MAX, AdminEvent
from contracts.calendars import DAY_MS
from contracts.consortium import department_of_key, get_node
from contracts.resident_number import get_patterns
from ledger.codec import text_error
from ledger.records import ACTOR_LENGTH_MAX
from node.config import SECTIONS, TABLES
from node.errors import NodeError, SigningUnavailable
from node.gateway.exchange.vault.restore_state import VaultGap
from node.replication.credentials.record_signer import UnsignedRecord
from node.replication.replica.ports import Accepted
from node.replication.runtime.lifecycle import Lifecycle
from node.system.files import write_atomically
from node.system.periodic import run_periodically
from node.system.threads import in_thread
from node.web.handlers.context import DepartmentContext
from node.web.health.checks import read_last_backup_ms
from node.web.tokens import Token

FLUSH_INTERVAL_S = 60.0
"""Interval between flushes. Each writes at most one record of changes, and one per sign-in."""

FINAL_FLUSH_TIMEOUT_S = 5.0
"""Time that a stopping node has to log sign-ins. Other changes are logged after the restart."""

DIGESTS_FILE = "admin-log.json"
"""File in `node.spool` with the digest of each logged item, by name.

If it is missing, everything is logged again.
"""

LOST_CHANGES_MS = 14 * DAY_MS
"""How long after a restore its lost changes are listed. Later, a name may be in use again."""

BATCH_LEAVES = 10_000
"""Leaves read at a time, so that a long search can be interrupted and resumed."""

_CHANGE = re.compile(r"(?:new and )?(new|changed|removed) ((?:token|source|setting) .+)")

log = structlog.get_logger("concordat")


class AuditLog:
    """Writes one department's admin events to the ledger."""

    def __init__(self, department: DepartmentContext) -> None:
        self._department = department
        self._path = department.config.path(department.config.node.spool) / DIGESTS_FILE
        self._logged_digests = self._load_digests()

    async def run(self) -> None:
        """Flush periodically until cancelled, then log the remaining sign-ins."""
        try:
            await run_periodically(
                self._try_flush, interval_s=FLUSH_INTERVAL_S, delay_s=FLUSH_INTERVAL_S
            )
        finally:
            try:
                async with asyncio.timeout(FINAL_FLUSH_TIMEOUT_S):
                    await self._log_sign_ins()
            except Exception as error:  # noqa: BLE001 - another one would replace the cancellation
                log.warning("could not log the last sign-ins", error=repr(error))

    async def _try_flush(self) -> None:
        try:
            await self.flush()
        except SigningUnavailable:
            raise  # already reported by an alarm
        except NodeError as error:
            log.warning("could not log admin changes", error=str(error), remedy=error.remedy)

    async def flush(self) -> None:
        """Log the pending sign-ins, and as many changes as fit into one record.

        Waits for the outcome without a timeout, so that an outage does not cause duplicate records.

        Raises:
            NodeError: A file cannot be read or written.
        """
        node = self._department.node
        node_state = get_node(node.view(), node.identity.node_id)
        if node_state is None or node_state.retired_height is not None or node.out_of_service:
            return
        signer = self._department.signer
        if department_of_key(node.view(), signer.identity.record_key) != self._department.name:
            return  # a hosted department that has not yet authorized its host's key
        await self._log_sign_ins()
        current = _compute_digests(self._department)  # this reloads the tokens, so it comes first
        revoked_tokens = set(self._department.tokens.removed)
        revoked_names = set(map(_token_label, revoked_tokens))
        changed = [
            name
            for name in sorted(revoked_names | current.keys() | self._logged_digests.keys())
            if name in revoked_names or self._logged_digests.get(name) != current.get(name)
        ][:ABOUT_MAX]
        if not changed:
            return
        texts = (
            f"{_describe_change(name in self._logged_digests, name in current)} {name}"
            for name in changed
        )
        patterns = get_patterns(node.view())
        changes = tuple(mask_numbers(patterns, text)[:ABOUT_LENGTH_MAX] for text in texts)
        draft = UnsignedRecord(
            "node.admin-event", AdminEvent("node-changed", changes, ""), "operator"
        )
        record = signer.build(draft).to_bytes()
        outcome = await node.submit(record, wait="certified", timeout_s=None)
        if not isinstance(outcome, Accepted):
            log.warning("admin changes are not on the ledger yet", changes=changes)
            return
        for name in changed:
            self._logged_digests.pop(name, None)
            if name in current:
                self._logged_digests[name] = current[name]
        self._department.tokens.removed -= {
            token for token in revoked_tokens if _token_label(token) in changed
        }
        write_atomically(
            self._path, json.dumps(self._logged_digests, indent=1).encode(), mode=0o600
        )

    async def _log_sign_ins(self) -> None:
        """Submit one record per sign-in, with the user as its actor."""
        sign_ins = sorted(self._department.pending_sign_ins)
        if not sign_ins:
            return
        drafts = [
            UnsignedRecord(
                "node.admin-event",
                AdminEvent("signed-in", (role,), ""),
                _escape(actor)[:ACTOR_LENGTH_MAX],
            )
            for actor, role in sign_ins
        ]
        outcomes = await self._department.node.submit_all(
            [self._department.signer.build(draft) for draft in drafts],
            wait="certified",
            timeout_s=None,
        )
        for sign_in, outcome in zip(sign_ins, outcomes, strict=True):
            if isinstance(outcome, Accepted):
                self._department.pending_sign_ins.discard(sign_in)

    def _load_digests(self) -> dict[str, str]:
        try:
            digests: dict[str, str] = json.loads(self._path.read_bytes())
            return dict(digests)
        except OSError, ValueError, TypeError:
            return {}


class LostChanges:
    """Finds the changes that a department logged between a backup and its restore."""

    def __init__(self, department: DepartmentContext) -> None:
        self.department = department
        self._unread: range | None = None
        self._changes: dict[str, str] = {}
        self._lock = asyncio.Lock()

    async def list_pending(self) -> list[str]:
        """Return those that may not have been repeated. Call it once the node has caught up.

        The log has only names, so the next backup counts as the operator's confirmation. A token
        that is valid again is listed until it is revoked, since a timer may create that backup.
        """
        department = self.department
        gaps = await in_thread(department.vault.restore_state.list_gaps)
        if not gaps or department.node.clock.now_ms() > gaps[-1].until_ms + LOST_CHANGES_MS:
            return []
        async with self._lock:
            while self._unread is None or self._unread:
                await in_thread(self._read_batch, gaps[-1])
        has_backup = (read_last_backup_ms(department.config) or 0) > gaps[-1].until_ms
        current = _compute_digests(department)
        tokens = {_token_label(token): token for token in department.tokens.all()}
        pending = []
        for name, change in sorted(self._changes.items()):
            if change != "new" and name in tokens:
                is_pending = tokens[name].created_at_ms <= gaps[-1].from_ms
            elif change == "removed":
                is_pending = not has_backup and name in current
            else:
                is_pending = not has_backup and (change == "changed" or name not in current)
            if is_pending:
                pending.append(f"{change} {name}")
        return pending

    def _read_batch(self, gap: VaultGap) -> None:
        view = self.department.node.view()
        if self._unread is None:
            self._unread = range(*map(view.count_leaves_before, (gap.from_ms, gap.until_ms)))
        for record in view.iter_records(self._unread[:BATCH_LEAVES], kinds=["node.admin-event"]):
            if record.header.department != self.department.name:
                continue
            for match in filter(None, map(_CHANGE.fullmatch, record.body.about)):
                change, name = match.groups()
                is_replaced = change == "new" and self._changes.get(name, "new") != "new"
                self._changes[name] = "changed" if is_replaced else change
        self._unread = self._unread[BATCH_LEAVES:]


def _compute_digests(department: DepartmentContext) -> dict[str, str]:
    """Return a keyed digest of each current token, source, setting and backup, by name."""
    config = department.config
    items: dict[str, Any] = {}
    for token in department.tokens.all(include_replaced=True):
        values = (token.sha256, token.expires_at_ms, token.datasets, token.application)
        items.setdefault(_token_label(token), []).append(values)
    for name, source in config.sources.items():
        items[f"source {_escape(name)}"] = source
    items |= {f"setting {name}": getattr(config, name) for name in TABLES if name != "sources"}
    for section, schema in SECTIONS.items():
        for entry in fields(schema):
            value = getattr(getattr(config, section), entry.name)
            if value != entry.default:
                items[f"setting {section}.{entry.name}"] = value
    backup = read_last_backup_ms(config)
    if backup is not None:
        items["backup"] = backup
    derive = department.signer.identity.derive
    return {
        name: derive("noted", repr(value).encode()).hex()
        for name, value in items.items()
        if value != {}
    }


def _token_label(token: Token) -> str:
    return f"token {_escape(token.name)} ({token.role})"


def _escape(name: str) -> str:
    """Escape a name if it contains characters that records do not allow."""
    return name if text_error(name) is None else ascii(name)


def _describe_change(existed: bool, exists: bool) -> str:
    """Describe a change. A token may be both added and removed between two flushes."""
    if existed:
        return "changed" if exists else "removed"
    return "new" if exists else "new and removed"


def set_up_audit_log(lifecycle: Lifecycle, department: DepartmentContext) -> None:
    """Record a department's administrative events on the ledger."""
    lifecycle.add_worker(AuditLog(department).run)
