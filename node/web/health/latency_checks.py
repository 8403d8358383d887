"""Health checks for slow disks and frequent elections, each with the evidence and a remedy.

Raft needs fsyncs, round trips and pauses to be much shorter than the election timeout (Raft §5.6).
"""

import math
from collections.abc import Mapping, Sequence

from node.config import Config, RpcSection
from node.errors import LocalizedText
from node.replication.storage.fsync_monitor import SlowDisk, Store
from node.web.health.checks import HealthCheck, format_names

FREQUENT_ELECTIONS_MIN = 5
"""Elections per minute from which the check warns. A rolling restart causes fewer."""

LEADERLESS_TIMEOUTS_MIN = 10
"""Election timeouts without a leader, although a majority is connected, from which it warns."""

TIMEOUT_PER_DELAY = 5
"""Suggested ratio of the election timeout to a delay.

The candidate and then the voter each finish the fsync in progress, and fsync their vote.
"""

SUGGESTED_TIMEOUT_S_MAX = 10.0
"""No longer election timeout is suggested, because requests would time out anyway."""

_STALLED_REMEDY = LocalizedText(
    "Check the disk and, if it is network storage, its server: see `dmesg` and `iostat -x 1`. "
    "The node continues when the disk responds."
)


def check_disk_latency(config: Config, disks: Mapping[Store, SlowDisk]) -> list[HealthCheck]:
    """Return a check for each store whose disk is slow, or one passed check."""
    checks = []
    for store, disk in disks.items():
        setting = "data" if store == "ledger" else "spool"
        values = {
            "directory": config.base / getattr(config.node, setting),
            "ms": round(disk.duration_s * 1000),
        }
        if disk.is_stalled:
            text = LocalizedText(
                "the disk of %(directory)s has stalled: a sync has not returned after %(ms)s ms",
                **values,
            )
            checks.append(HealthCheck("disk-latency", "failed", text, _STALLED_REMEDY))
            continue
        text = LocalizedText("the disk of %(directory)s is slow: syncs take %(ms)s ms", **values)
        remedy: str = LocalizedText(
            "Move node.%(setting)s to a faster disk, such as a local SSD, or stop the other "
            "programs that load this one.",
            setting=setting,
        )
        is_failed = store == "ledger" and disk.exceeds_timeout
        if is_failed:
            text = LocalizedText(
                "%(summary)s, longer than the election timeout of %(ms)s ms",
                summary=text,
                ms=config.rpc.election_ticks * config.rpc.tick_ms,
            )
        if store == "ledger":
            remedy = _suggest_timeout(remedy, config.rpc, disk.duration_s)
        checks.append(
            HealthCheck("disk-latency", "failed" if is_failed else "warning", text, remedy)
        )
    passed = LocalizedText("no disk has been slow in the last minute")
    return checks or [HealthCheck("disk-latency", "ok", passed)]


def check_peer_disks(rpc: RpcSection, fsyncs_ms: Mapping[str, int]) -> list[HealthCheck]:
    """Return a warning if other voters report slow fsyncs. `fsyncs_ms` is by node description."""
    if not fsyncs_ms:
        return []
    names = [LocalizedText("%(who)s (%(ms)s ms)", who=who, ms=ms) for who, ms in fsyncs_ms.items()]
    text = LocalizedText(
        "other voters report slow disk syncs: %(names)s", names=format_names(names)
    )
    remedy: str = LocalizedText("Ask their operators to run `concordat-node doctor`.")
    remedy = _suggest_timeout(remedy, rpc, max(fsyncs_ms.values()) / 1000)
    return [HealthCheck("peer-disks", "warning", text, remedy)]


def check_elections(
    rpc: RpcSection,
    *,
    elections: int,
    leaderless_s: float,
    lag_s: float,
    has_slow_disk: bool,
    unreachable_voters: Sequence[str],
) -> HealthCheck:
    """Check that the leader is stable, and otherwise name a cause for which there is evidence.

    Args:
        elections: Number of elections in the last minute.
        leaderless_s: Time without a leader, or 0 if missing connections explain that.
        lag_s: The longest delay of the event loop in the last minute.
        has_slow_disk: Whether the ledger store of this node or of another voter is slow.
        unreachable_voters: Descriptions of the voters that do not respond to this node.
    """
    text = LocalizedText("%(count)s in the last minute", count=elections)
    if leaderless_s >= LEADERLESS_TIMEOUTS_MIN * rpc.election_timeout_s:
        text = LocalizedText("no leader for %(seconds)s s", seconds=round(leaderless_s))
    elif elections < FREQUENT_ELECTIONS_MIN:
        return HealthCheck("elections", "ok", text)
    remedy: str
    if has_slow_disk:
        text = LocalizedText("%(summary)s, probably because of a slow disk", summary=text)
        remedy = LocalizedText("Follow the advice about the slow disk.")
    elif unreachable_voters:
        text = LocalizedText(
            "%(summary)s; unreachable voters: %(names)s",
            summary=text,
            names=format_names(unreachable_voters),
        )
        remedy = LocalizedText("Fix the `peers` check first.")
    elif lag_s >= rpc.election_timeout_s / 2:
        text = LocalizedText(
            "%(summary)s; this node paused for up to %(ms)s ms",
            summary=text,
            ms=round(lag_s * 1000),
        )
        remedy = LocalizedText(
            "Check whether its machine lacks CPU time, swaps or was suspended, and check its "
            "container's CPU limit."
        )
        remedy = _suggest_timeout(remedy, rpc, lag_s)
    else:
        text = LocalizedText("%(summary)s; this node has found no cause", summary=text)
        remedy = LocalizedText(
            "Check the latency and packet loss between the voters with `ping`, and ask their "
            "operators to run `concordat-node doctor`."
        )
    return HealthCheck("elections", "warning", text, remedy)


def _suggest_timeout(remedy: str, rpc: RpcSection, delay_s: float) -> str:
    """Append the election timeout that tolerates a delay, if raising it would help."""
    timeout_s = TIMEOUT_PER_DELAY * delay_s
    if not rpc.election_timeout_s < timeout_s <= SUGGESTED_TIMEOUT_S_MAX:
        return remedy
    return LocalizedText(
        "%(first)s Until that is fixed, set rpc.election_ticks = %(ticks)s on every voter, and "
        "restart them. Replacing a failed leader then takes longer.",
        first=remedy,
        ticks=10 * math.ceil(round(timeout_s * 1000) / rpc.tick_ms / 10),
    )
