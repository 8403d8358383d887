"""Health checks: the conditions under which a node does its work, and the verdict on all of them.

`concordat-node doctor`, `/readyz`, `/healthz`, `/v1/status` and the metrics show the same checks. A
node is healthy if no check has failed.

| state     | meaning                                                   |
|-----------|-----------------------------------------------------------|
| `ok`      | Nothing to do.                                            |
| `warning` | The node does its work. Somebody has to act in some days. |
| `failed`  | Something does not work now.                              |

This module has the checks that need no running node. `node.tasks.health` has the others.
"""

import json
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from shlex import quote
from traceback import print_exception
from typing import Literal, get_args

from cryptography import x509

from ledger.errors import LedgerError
from node.config import Config
from node.credentials.identity import load_genesis, load_identity, read_spent
from node.credentials.tls_certificate import make_context, tls_files
from node.credentials.tokens import Token, Tokens
from node.errors import ConfigInvalid, IdentityInvalid, LocalizedText, join_localized
from node.exchange.vault import check_vault_exists
from node.peers import DialFailure
from node.replica.alarms import ALARMS
from node.replica.errors import NodeError
from node.runtime.peer_monitor import apart
from node.storage.leveldb import check_store_there
from node.system.files import FREE_BYTES_MIN, unavailable, write_whole

State = Literal["ok", "warning", "failed"]

STATES: tuple[State, ...] = get_args(State)
"""All states, the worst last."""

DAY_MS = 86_400_000

EXPIRES_SOON_MS = 14 * DAY_MS
"""Time before the end of a token or certificate from which a check warns."""

NAMES_MAX = 8
"""Limit of the names that one line lists."""


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """One check. text: the finding. remedy: whole sentences, "" if there is nothing to do."""

    name: str
    state: State
    text: str
    remedy: str = ""


def is_healthy(checks: Iterable[HealthCheck]) -> bool:
    """Return the verdict: True if no check has failed."""
    return all(check.state != "failed" for check in checks)


def worst(states: Iterable[State]) -> State:
    """Return the worst of these states, "ok" if there is none."""
    return max(states, key=STATES.index, default="ok")


def failure(name: str, error: NodeError | LedgerError) -> HealthCheck:
    """Return the failed check for an error."""
    return HealthCheck(name, "failed", str(error), error.remedy)


@contextmanager
def reported(name: str, checks: list[HealthCheck]) -> Iterator[None]:
    """Add a failed check with this name if the context ends in an error, so that a verdict comes.

    The traceback of an unforeseen error goes to standard error.
    """
    try:
        yield
    except (NodeError, LedgerError) as error:
        checks.append(failure(name, error))
    except OSError as error:
        checks.append(failure(name, unavailable(error)))
    except Exception as error:  # noqa: BLE001 - the other checks count still
        print_exception(error)
        text = f"this check has a fault: {type(error).__name__}: {error}"
        remedy = "Report it to Concordat's developers, with the traceback on standard error."
        checks.append(HealthCheck(name, "failed", text, remedy))


def listed(names: Sequence[str]) -> str:
    """Join names, and count those beyond NAMES_MAX."""
    text, more = join_localized(names[:NAMES_MAX]), len(names) - NAMES_MAX
    return LocalizedText("%(names)s and %(more)s more", names=text, more=more) if more > 0 else text


def local_checks(config: Config, *, now_ms: int) -> list[HealthCheck]:
    """Check keys, certificate, tokens, disks and backup. Reads files. now_ms: Unix time."""
    checks: list[HealthCheck] = []
    for name, check in (
        ("keys", _keys),
        ("certificate", _certificate),
        ("tokens", _tokens),
        ("disk", _disk),
        ("backup", _backup),
    ):
        with reported(name, checks):
            checks.append(check(config, now_ms))
    return checks


def _keys(config: Config, _: int) -> HealthCheck:
    """Raises NodeError, LedgerError."""
    keys = config.path(config.node.keys)
    spent = read_spent(keys)
    if spent is not None:
        standing, detail = spent
        return HealthCheck(
            "keys",
            "failed",
            LocalizedText(
                "this node's key is spent (%(why)s): %(detail)s", why=standing, detail=detail
            ),
            ALARMS[standing].remedy if standing in ALARMS else ALARMS["rolled-back"].remedy,
        )
    node_id = load_identity(keys).node_id
    department = config.node.department
    text = LocalizedText("node %(node)s of %(who)s", node=node_id.hex()[:16], who=department)
    for entry in load_genesis(config.path(config.node.genesis)).genesis.departments:
        if any(node.node_id == node_id for node in entry.nodes):
            if entry.department != department:
                raise IdentityInvalid(
                    f"the genesis names this node as {entry.department}'s, not {department}'s",
                    remedy="Is node.department right, and the folder of keys?",
                )
            return HealthCheck("keys", "ok", text)
    later = LocalizedText(
        "%(node)s; not in the genesis, so it counts if a ballot admitted it", node=text
    )
    return HealthCheck("keys", "ok", later)


def certificate_until_ms(config: Config) -> int | None:
    """Return when the certificate for apps, or one of its chain, expires, as Unix time.

    Returns None if there is no certificate. Raises ConfigInvalid if it cannot be used.
    """
    files = tls_files(config)
    if not files:
        return None
    make_context(files[0], files[1])
    try:
        chain = x509.load_pem_x509_certificates(files[0].read_bytes())
        return min(int(each.not_valid_after_utc.timestamp() * 1000) for each in chain)
    except ValueError:
        raise ConfigInvalid(
            f"{files[0]} does not show when it expires",
            remedy="Convert each of its certificates with `openssl x509`, so that it begins with "
            "BEGIN CERTIFICATE.",
        ) from None


def _certificate(config: Config, now_ms: int) -> HealthCheck:
    """Raises ConfigInvalid."""
    until_ms = certificate_until_ms(config)
    if until_ms is None:
        text = LocalizedText("none: apps use plain HTTP, or a proxy has it")
        return HealthCheck("certificate", "ok", text)
    name, until = config.http.tls_certificate, day(until_ms)
    remedy = LocalizedText("Renew %(file)s. The node notices the new file by itself.", file=name)
    if until_ms <= now_ms:
        text = LocalizedText(
            "%(file)s expired on %(day)s: apps refuse to connect", file=name, day=until
        )
        return HealthCheck("certificate", "failed", text, remedy)
    if until_ms <= now_ms + EXPIRES_SOON_MS:
        text = LocalizedText("%(file)s expires on %(day)s", file=name, day=until)
        return HealthCheck("certificate", "warning", text, remedy)
    text = LocalizedText("%(file)s is valid until %(day)s", file=name, day=until)
    return HealthCheck("certificate", "ok", text)


def _expiry(token: Token) -> int:
    return token.expires_at_ms


def _tokens(config: Config, now_ms: int) -> HealthCheck:
    """Raises ConfigInvalid."""
    tokens = sorted(Tokens(config.base / config.node.tokens).all(), key=_expiry)
    expired = [each for each in tokens if each.expires_at_ms <= now_ms]
    soon = [each for each in tokens if each.expires_at_ms <= now_ms + EXPIRES_SOON_MS]
    if soon:
        first = soon[0]
        remedy = LocalizedText(
            "`concordat-node token revoke %(name)s` removes it. If it is still needed, "
            "`concordat-node token add %(name)s --role %(role)s` then makes a new one for its app.",
            name=quote(first.name),
            role=first.role,
        )
        if expired:
            names = listed([each.name for each in expired])
            text = LocalizedText("expired, and refused: %(names)s", names=names)
            return HealthCheck("tokens", "failed", text, remedy)
        ends = [
            LocalizedText("%(name)s on %(day)s", name=each.name, day=day(each.expires_at_ms))
            for each in soon
        ]
        text = LocalizedText("expires soon: %(names)s", names=listed(ends))
        return HealthCheck("tokens", "warning", text, remedy)
    if not tokens:
        return HealthCheck(
            "tokens", "ok", LocalizedText("there are none: no app can use this node yet")
        )
    until = day(tokens[0].expires_at_ms)
    text = LocalizedText("%(count)s; the first expires on %(day)s", count=len(tokens), day=until)
    return HealthCheck("tokens", "ok", text)


def day(time_ms: int) -> str:
    """Return the date of a Unix time, in UTC."""
    latest_s = 253_402_300_799  # the end of the year 9999
    return f"{datetime.fromtimestamp(min(time_ms // 1000, latest_s), UTC):%Y-%m-%d}"


# Backups. The last one leaves a mark beside the data that it has.

BACKUP_FILE = "backup.made"
"""The mark, in the folder `node.spool`: Unix time in milliseconds of the last backup."""

BACKUP_OLD_MS = 3 * DAY_MS
"""Age of the last backup from which the check warns."""


_BACK_UP = LocalizedText("Run `concordat-node backup FILE` now, and have it run each day.")


def backup_ms(config: Config) -> int | None:
    """Return the Unix time of the last backup. Returns None if there is no readable mark."""
    try:
        return int((config.path(config.node.spool) / BACKUP_FILE).read_text("ascii"))
    except (OSError, ValueError):
        return None


def _backup(config: Config, now_ms: int) -> HealthCheck:
    made_ms = backup_ms(config)
    if made_ms is None:
        return HealthCheck("backup", "warning", LocalizedText("none has been made yet"), _BACK_UP)
    text = LocalizedText("the last one was made on %(day)s", day=day(made_ms))
    if now_ms - made_ms < BACKUP_OLD_MS:
        return HealthCheck("backup", "ok", text)
    return HealthCheck("backup", "warning", text, _BACK_UP)


# Peers and their clocks, as a running node knows them or as the operator's tool finds them.


@dataclass(frozen=True, slots=True)
class PeerState:
    """Another member's node. missing: why it is not connected, None if it is.

    apart_ms: lead of its clock over this node's, 0 within the tolerance.
    """

    department: str
    address: str
    missing: DialFailure | None
    apart_ms: int = 0


def peers_check(peers: Sequence[PeerState]) -> HealthCheck:
    """Check the connections, by department. One of several nodes of a department is enough."""
    departments = sorted({peer.department for peer in peers})
    here = sorted({peer.department for peer in peers if peer.missing is None})
    if not peers:
        return HealthCheck("peers", "ok", LocalizedText("this node is the only one"))
    missing = [(peer, peer.missing) for peer in peers if peer.missing is not None]
    if not missing:
        return HealthCheck("peers", "ok", LocalizedText("connected: %(names)s", names=listed(here)))
    faults = [
        LocalizedText(
            "%(who)s at %(address)s: %(why)s", who=peer.department, address=peer.address, why=why
        )
        for peer, (why, _) in missing
    ]
    text = LocalizedText(
        "%(count)s of %(all)s other departments connected. Not connected: %(names)s",
        count=len(here),
        all=len(departments),
        names=listed(faults),
    )
    remedy = max((why.remedy for _, why in missing), key=len)
    return HealthCheck("peers", "warning" if here else "failed", text, remedy)


def clocks_check(
    peers: Sequence[PeerState], *, own_apart_ms: int, tolerance_ms: int
) -> HealthCheck:
    """Check the clocks. own_apart_ms: lead of this node's clock over most others, or 0."""
    if own_apart_ms:
        text = LocalizedText(
            "this machine's clock is %(apart)s those of most other nodes", apart=apart(own_apart_ms)
        )
        remedy = LocalizedText(
            "Set it: `chronyc makestep`, or install chrony, which keeps it right. Until then this "
            "node's records may be refused."
        )
        return HealthCheck("clocks", "failed", text, remedy)
    wrong = [
        LocalizedText(
            "%(who)s's clock is %(apart)s this machine's",
            who=peer.department,
            apart=apart(peer.apart_ms),
        )
        for peer in peers
        if peer.apart_ms
    ]
    if wrong:
        remedy = LocalizedText(
            "Compare both with a time server. Tell that department's operator to set the clock."
        )
        return HealthCheck("clocks", "warning", listed(wrong), remedy)
    if all(peer.missing is not None for peer in peers):
        return HealthCheck("clocks", "ok", LocalizedText("no other node is there to compare with"))
    within = f"{tolerance_ms / 1000:g}"
    text = LocalizedText("within %(seconds)s s of the other nodes'", seconds=within)
    return HealthCheck("clocks", "ok", text)


# Disks: free bytes now, and the day on which a disk will be full.
#
# A running node writes down how much is free. The loss since the oldest note gives the rate.

FREE_FILE = "free.json"
"""The notes, in the folder `node.spool`."""

NOTE_MS = DAY_MS // 4
"""Time between two notes."""

NOTES_MAX = 56
"""Limit of the notes: two weeks of them."""

FULL_SOON_MS = 30 * DAY_MS
"""Time before a disk is full from which the check warns. It fails a tenth of that before."""

_ROOM = LocalizedText(
    "Make room, or give the node a larger disk. A node whose disk is full stops, and starts again "
    "once there is room."
)


@dataclass(frozen=True, slots=True)
class Disk:
    """The disk of one folder. name: the folder's setting in [node]."""

    name: str
    folder: Path
    free_bytes: int
    size_bytes: int


def disks(config: Config) -> list[Disk]:
    """Return the disks of the ledger's store and of the spool, each once."""
    found: dict[int, Disk] = {}
    for name in ("data", "spool"):
        folder = config.path(getattr(config.node, name))
        place = next(each for each in (folder, *folder.parents) if each.exists())
        usage = shutil.disk_usage(place)
        found.setdefault(place.stat().st_dev, Disk(name, folder, usage.free, usage.total))
    return list(found.values())


def note_free(config: Config, *, now_ms: int) -> None:
    """Write down how much is free, if the last note is old enough. Raises Unavailable."""
    notes = _notes(config)
    if notes and 0 <= now_ms - notes[-1][0] < NOTE_MS:
        return
    notes = [each for each in notes if each[0] < now_ms]
    notes.append((now_ms, {disk.name: disk.free_bytes for disk in disks(config)}))
    path = config.path(config.node.spool) / FREE_FILE
    write_whole(path, json.dumps(notes[-NOTES_MAX:]).encode(), mode=0o600)


def _notes(config: Config) -> list[tuple[int, Mapping[str, int]]]:
    """Return the notes, oldest first. A missing or damaged file has none."""
    try:
        notes = json.loads((config.path(config.node.spool) / FREE_FILE).read_bytes())
        return [
            (int(time_ms), {str(name): int(free) for name, free in by_name.items()})
            for time_ms, by_name in notes
        ]
    except (OSError, ValueError, TypeError, AttributeError):
        return []


def full_ms(disk: Disk, notes: Iterable[tuple[int, Mapping[str, int]]], *, now_ms: int) -> int:
    """Return when a disk will be full, as Unix time. Returns 0 unless it is known to fill.

    notes: free bytes by disk at earlier times, oldest first. The rate needs a day of them.
    """
    for time_ms, free_bytes in notes:
        if disk.name in free_bytes and now_ms - time_ms >= DAY_MS:
            lost_bytes = free_bytes[disk.name] - disk.free_bytes
            if lost_bytes <= 0:
                return 0
            return now_ms + disk.free_bytes * (now_ms - time_ms) // lost_bytes
    return 0


def check_folders(config: Config) -> None:
    """Check that the ledger's store and the vault are where this node has written them.

    A running node does not notice that they were removed, and writes on. Raises StoreMissing.
    """
    keys = config.path(config.node.keys)
    check_vault_exists(config.path(config.node.spool) / "vault", keys=keys)
    check_store_there(config.path(config.node.data), keys=keys)


def _disk(config: Config, now_ms: int) -> HealthCheck:
    """Raises StoreMissing."""
    check_folders(config)
    notes = _notes(config)
    states: list[State] = []
    texts = []
    for disk in disks(config):
        until_ms = full_ms(disk, notes, now_ms=now_ms)
        left_ms = until_ms - now_ms if until_ms else FULL_SOON_MS
        if disk.free_bytes < FREE_BYTES_MIN or left_ms < FULL_SOON_MS // 10:
            states.append("failed")
        elif left_ms < FULL_SOON_MS:
            states.append("warning")
        else:
            states.append("ok")
        text = LocalizedText(
            "%(free)s of %(size)s are free at %(folder)s",
            free=_size(disk.free_bytes),
            size=_size(disk.size_bytes),
            folder=disk.folder,
        )
        if until_ms:
            text = LocalizedText(
                "%(free)s, enough until about %(day)s", free=text, day=day(until_ms)
            )
        texts.append(text)
    state = worst(states)
    return HealthCheck("disk", state, join_localized(texts), "" if state == "ok" else _ROOM)


def _size(size_bytes: int) -> str:
    return f"{size_bytes / 1e9:.1f} GB" if size_bytes >= 1e9 else f"{size_bytes // 10**6} MB"


# The same times and sizes as numbers, for the metrics.


@dataclass(frozen=True, slots=True)
class LocalFacts:
    """Times and sizes behind the checks of files. Times are Unix time in milliseconds, or None.

    tokens: by name, when it expires; the first TOKENS_MAX to expire.
    """

    certificate_ms: int | None
    tokens: Mapping[str, int]
    backup_ms: int | None
    disks: Sequence[Disk]


TOKENS_MAX = 20
"""Limit of the tokens whose expiry is a metric."""


def local_facts(config: Config) -> LocalFacts:
    """Read the times and sizes behind the checks of files. Leave out those that cannot be read."""
    certificate_ms: int | None = None
    tokens: list[Token] = []
    found: list[Disk] = []
    with suppress(NodeError, OSError, ValueError):
        certificate_ms = certificate_until_ms(config)
    with suppress(NodeError):
        tokens = sorted(Tokens(config.base / config.node.tokens).all(), key=_expiry)
    with suppress(OSError):
        found = disks(config)
    first = {token.name: token.expires_at_ms for token in tokens[:TOKENS_MAX]}
    return LocalFacts(certificate_ms, first, backup_ms(config), found)
