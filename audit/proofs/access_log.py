"""Verification of a person's access log, and derivation of everything that is shown about it.

`audit.proofs.verify` has already verified the statement's state values against the certificate.
This module performs no I/O. `client/concordat_client/browser/access-log.js` derives the same facts.

| shown                                   | derived from                                        |
|-----------------------------------------|-----------------------------------------------------|
| time, purpose, mode and fields          | the person's items in the provider's usage index    |
| consumer, dataset and purpose in words  | the state of the grant under which they are listed  |
| searches, exports and row filter        | the state of every grant that the index covers      |
| from when accesses are retained         | the expiry in the state of these grants             |
| completeness                            | the state of the indexes and their recounts         |
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from audit.proofs.format import AccessLogStatement, InvalidProof, ListedIndex
from audit.usage_index import ACCESS_LOG, IndexedAccess, VerifiableAccessLog
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.grants import Grant, get_grant
from contracts.row_filters import RowCondition, format_row_filter
from contracts.state import View, provider_periods_key
from contracts.usage_index import get_index
from ledger.timestamps import format_time
from ledger.types import HASH_BYTES

_Facts = dict[str, Any]


def describe_access_log(
    statement: AccessLogStatement, view: View
) -> tuple[tuple[str, ...], _Facts]:
    """Verify the providers' logs, and return what they prove as sentences and as JSON values.

    Args:
        view: The statement's verified state values.

    Raises:
        LedgerError: A log is malformed or incomplete, or does not match its index.
    """
    logs = {
        entry.provider: ACCESS_LOG.decode(entry.log)
        for entry in statement.indexes
        if entry.log is not None
    }
    covered = sorted({grant_id.hex() for log in logs.values() for grant_id in log.grant_ids})
    if [listed.grant_id for listed in statement.grants] != covered:
        raise InvalidProof("access log", "its grants are not those that the indexes cover")
    identifiers = next((log.identifiers for log in logs.values()), ())
    providers = [
        _verify_provider(view, entry, logs.get(entry.provider), identifiers)
        for entry in statement.indexes
    ]
    accesses = [
        entry
        for log in logs.values()
        for grant_id, indexed in log.list_accesses()
        for entry in _describe_accesses(_require_grant(view, grant_id), indexed)
    ]
    grants = [_require_grant(view, bytes.fromhex(grant_id)) for grant_id in covered]
    is_whole = all(
        each["is_whole"] and not each["differing"] and not each["unopened"] for each in providers
    )
    is_confirmed = all(each["is_newest"] and each["confirmed"] for each in providers)
    facts = {
        "identifiers": list(identifiers),
        "providers": providers,
        "accesses": sorted(accesses, key=lambda entry: -entry["time_ms"]),
        "notices": [_describe_notice(grant) for grant in list_noticed_grants(view, logs.values())],
        "from_ms": max((grant.expired_until_ms for grant in grants), default=0),
        "is_whole": is_whole,
        "is_complete": bool(providers) and is_whole and is_confirmed,
    }
    return tuple(_to_sentences(facts)), facts


def list_noticed_grants(view: View, logs: Iterable[VerifiableAccessLog]) -> list[Grant]:
    """Return the grants in verified logs that were used for searches or exports, sorted by id.

    No index covers a deferred grant, so none is returned before its deferral has ended.
    """
    grant_ids = sorted({grant_id for log in logs for grant_id in log.grant_ids})
    grants = (_require_grant(view, grant_id) for grant_id in grant_ids)
    return [grant for grant in grants if grant.searches or grant.exports]


def _require_grant(view: View, grant_id: bytes) -> Grant:
    grant = get_grant(view, grant_id)
    assert grant is not None, "the log was verified"
    return grant


def _verify_provider(
    view: View, entry: ListedIndex, log: VerifiableAccessLog | None, identifiers: Sequence[str]
) -> _Facts:
    state = get_index(view, entry.provider, entry.until_ms)
    newest = view.get(provider_periods_key(entry.provider))
    if state is None or newest is None or (log is not None and log.until_ms != entry.until_ms):
        raise InvalidProof("access log", f"{entry.provider} has no such usage index")
    return {
        "provider": entry.provider,
        "until_ms": entry.until_ms,
        "is_newest": int.from_bytes(newest, "big") == entry.until_ms,
        "unopened": state.index.unopened,
        "confirmed": list(state.confirmed),
        "differing": list(state.differing),
        "is_whole": log is not None and log.check(view, entry.provider, identifiers, state),
    }


def _describe_parties(grant: Grant) -> _Facts:
    return {
        "grant_id": grant.grant_id.hex(),
        "consumer": grant.consumer,
        "provider": grant.request.provider,
        "dataset": grant.request.dataset,
    }


def _describe_accesses(grant: Grant, accesses: Sequence[IndexedAccess]) -> list[_Facts]:
    """Describe each access or, under a folded grant, each day's accesses with the same terms."""
    is_folded = grant.request.disclosure == "folded"
    entries: dict[object, _Facts] = {}
    for number, (access, time_ms, terms) in enumerate(accesses):
        entry = entries.setdefault(
            (time_ms // DAY_MS, terms.version, terms.mode) if is_folded else number,
            _describe_parties(grant)
            | {
                "mode": terms.mode,
                "purpose": terms.purpose,
                "legal_basis": terms.legal_basis,
                "description": grant.request.description if terms.version == grant.version else "",
                "fields": [],
                "records": [],
            },
        )
        entry["time_ms"] = time_ms
        entry["fields"] = sorted({*entry["fields"], *terms.fields})
        entry["records"].append(access[:HASH_BYTES].hex())
    return list(entries.values())


def _describe_notice(grant: Grant) -> _Facts:
    request = grant.request
    return _describe_parties(grant) | {
        "purpose": request.purpose,
        "description": request.description,
        "searches": grant.searches,
        "exports": grant.exports,
        "exported_ms": grant.exported_ms,
        "fields": list(request.fields),
        "row_filter": [
            {"field": each.field, "operator": each.operator, "values": list(each.values)}
            for each in request.row_filter
        ],
        "amended": grant.version > 1,
    }


def _to_sentences(facts: _Facts) -> Iterator[str]:
    if facts["identifiers"]:
        yield f"This is the access log of the person with ID number {facts['identifiers'][0]}."
    yield from map(_format_provider, facts["providers"])
    if facts["is_complete"]:
        until = format_time(min(each["until_ms"] for each in facts["providers"]))
        yield f"For these departments, the log is complete up to {until}."
    else:
        yield "The log is not proven to be complete."
    if facts["from_ms"]:
        yield f"Accesses before {format_time(facts['from_ms'])} may have expired and be left out."
    yield from map(_format_access, facts["accesses"])
    yield from map(_format_notice, facts["notices"])
    yield "Reported exchanges, datasets without subject fields and deferred grants are not covered."


def _format_provider(provider: _Facts) -> str:
    confirmed = ", ".join(provider["confirmed"]) or "nobody yet"
    remarks = {
        f"Disputed by {', '.join(provider['differing'])}.": provider["differing"],
        "There is a newer one.": not provider["is_newest"],
        "The person's accesses in it are missing, in whole or in part.": not provider["is_whole"],
        f"Receipts that it attributes to nobody: {provider['unopened']}.": provider["unopened"],
    }
    return (
        f"{provider['provider']}: usage index up to {format_time(provider['until_ms'])}, confirmed "
        f"by {confirmed}. {' '.join(text for text, applies in remarks.items() if applies)}"
    )


def _format_access(entry: _Facts) -> str:
    count = len(entry["records"])
    when = format_time(entry["time_ms"]) + (f" ({count} times that day)" if count > 1 else "")
    if entry["dataset"] == ACCESS_LOG_DATASET:
        return f"{when}: the log of {entry['provider']} was viewed through {entry['consumer']}."
    return (
        f"{when}: {entry['mode']} by {entry['consumer']} in {entry['provider']}/{entry['dataset']} "
        f"for {entry['description'] or entry['purpose']}. "
        f"Fields: {', '.join(entry['fields']) or 'none'}."
    )


def _format_notice(notice: _Facts) -> str:
    conditions = (RowCondition(**condition) for condition in notice["row_filter"])
    rows = f"rows where {format_row_filter(conditions)}" if notice["row_filter"] else "all rows"
    latest = f", the latest at {format_time(notice['exported_ms'])}" if notice["exports"] else ""
    amended = " The grant was amended, so earlier terms may differ." if notice["amended"] else ""
    return (
        f"{notice['consumer']} may read {', '.join(notice['fields'])} in {rows} of "
        f"{notice['provider']}/{notice['dataset']} for "
        f"{notice['description'] or notice['purpose']}. Searches: {notice['searches']}. "
        f"Exports: {notice['exports']}{latest}.{amended}"
    )
