"""Verification of a person's access log, and derivation of everything that is shown about it.

This module performs no I/O. `client/concordat_client/browser/access-log.js` derives the same facts.

| shown                                   | derived from                                        |
|-----------------------------------------|-----------------------------------------------------|
| time, purpose, mode and fields          | the person's items in the provider's usage index    |
| consumer, dataset and purpose in words  | the state of the grant under which they are listed  |
| searches, exports, calls and row filter | the state of every grant that the index covers      |
| datasets that are not fully covered     | the coverage of the same grants                     |
| which periods exist, and what expired   | every provider's periods in the state               |
| completeness                            | the state of the indexes and their recounts         |
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from audit.proofs.access_log_periods import AccessLogPeriods
from audit.proofs.certified_view import CertifiedView, Description
from audit.proofs.format import AccessLogStatement, InvalidProof
from contracts.calendars import DAY_MS
from contracts.catalogue import ACCESS_LOG_DATASET
from contracts.coverage import describe_uncovered, find_uncovered_by_grants
from contracts.grants import Grant, get_grant
from contracts.periods import Period, get_period
from contracts.row_filters import RowCondition, format_row_filter
from contracts.state import PROVIDERS_LIST, View, index_key, provider_periods_key
from contracts.usage_index import get_index
from contracts.usage_index_proofs import ACCESS_LOG, IndexedAccess, VerifiableAccessLog
from contracts.vocabularies import explain_term
from ledger.timestamps import format_time
from ledger.tree import matches_head
from ledger.types import HASH_BYTES

SIGNER_SKEW_MS_MAX = 10_000
"""How far an index may reach beyond the signers' clocks. More shows that ledger time is ahead."""

_Facts = dict[str, Any]

Logs = dict[tuple[str, int], VerifiableAccessLog]
"""A person's logs by provider and period."""


def describe_access_log(statement: AccessLogStatement, certified: CertifiedView) -> Description:
    """Verify the providers' logs, and return what they prove as sentences and as JSON values.

    Raises:
        LedgerError: A log is malformed or incomplete, or does not match its index.
    """
    logs = _verify_state(statement, certified)
    identifiers = next((log.identifiers for log in logs.values()), ())
    is_log_whole = {}
    for (provider, number), log in logs.items():
        index = get_index(certified, provider, number, log.until_ms)
        is_log_whole[provider, number] = log.evaluate(certified, provider, identifiers, index)
    names = (entry.provider for entry in statement.providers)
    periods = AccessLogPeriods(certified, names, certified.header.time_ms)
    covered = [each for each in periods.summarize() if statement.period in (None, each.number)]
    providers = [
        _describe_index(certified, provider, period, logs.get((provider, period.number)))
        | {"is_whole": is_log_whole.get((provider, period.number), False)}
        for each in covered
        for provider, period in periods.get_required(each.number).items()
    ]
    accesses = [
        entry
        for log in logs.values()
        for grant_id, indexed in log.list_accesses()
        if indexed
        for entry in _describe_accesses(_require_grant(certified, grant_id), indexed)
    ]
    is_whole = all(
        each["is_whole"] and each["is_current"] and not each["differing"] and not each["unopened"]
        for each in providers
    )
    is_confirmed = all(each["is_newest"] and each["confirmed"] for each in providers)
    has_all_lookups = bool(providers) and is_whole and is_confirmed
    noticed = list_noticed_grants(certified, logs.values())
    has_calls = any(grant.calls for grant in noticed)
    uncovered = find_uncovered_by_grants(
        _require_grant(certified, bytes.fromhex(listed.grant_id)) for listed in statement.grants
    )
    facts: _Facts = {
        "identifiers": list(identifiers),
        "period": covered[0].number if len(covered) == 1 else statement.period,
        "periods": [each._asdict() for each in periods.summarize()],
        "providers": providers,
        "accesses": sorted(accesses, key=lambda entry: -entry["time_ms"]),
        "notices": list(map(_describe_notice, noticed)),
        "uncovered": uncovered,
        "from_ms": periods.from_ms,
        "until_ms": _find_end_ms(providers),
        "is_whole": is_whole,
        "has_all_lookups": has_all_lookups,
        "is_complete": has_all_lookups and not has_calls and not uncovered,
    }
    return tuple(_to_sentences(facts)), facts


def _verify_state(statement: AccessLogStatement, certified: CertifiedView) -> Logs:
    """Verify the statement's state values, and return its logs, which are not yet verified."""
    head = certified.verify_list_head(PROVIDERS_LIST, statement.head)
    if not matches_head(head, [entry.provider.encode("ascii") for entry in statement.providers]):
        raise InvalidProof("access log", "its list of departments is incomplete")
    logs: Logs = {}
    for entry in statement.providers:
        provider, previous = entry.provider, None
        certified.verify_state(provider_periods_key(provider), entry.periods)
        for index in entry.indexes:
            log = ACCESS_LOG.decode(index.log)
            if (
                statement.period not in (None, log.period)
                or get_period(certified, provider, log.period) is None
                or (previous is not None and previous <= log.period)
            ):
                raise InvalidProof("access log", f"a log of {provider} is for another period")
            certified.verify_state(index_key(provider, log.period, log.until_ms), index.state)
            logs[provider, log.period], previous = log, log.period
    covered = sorted({grant_id.hex() for log in logs.values() for grant_id in log.grant_ids})
    if [listed.grant_id for listed in statement.grants] != covered:
        raise InvalidProof("access log", "its grants are not those that the indexes cover")
    for listed in statement.grants:
        certified.verify_grant(bytes.fromhex(listed.grant_id), listed.state)
    return logs


def _find_end_ms(providers: Sequence[_Facts]) -> int:
    """Return the earliest end among the indexes of the newest indexed period, or 0."""
    indexed = [each for each in providers if each["until_ms"]]
    newest = [each for each in indexed if each["period"] == indexed[0]["period"]]
    return min((int(each["until_ms"]) for each in newest), default=0)


def list_noticed_grants(view: View, logs: Iterable[VerifiableAccessLog]) -> list[Grant]:
    """Return the grants in verified logs with searches, exports or service calls, sorted by id.

    No index covers a deferred grant, so none is returned before its deferral has ended.
    """
    grant_ids = sorted({grant_id for log in logs for grant_id in log.grant_ids})
    grants = (_require_grant(view, grant_id) for grant_id in grant_ids)
    return [grant for grant in grants if grant.searches or grant.exports or grant.calls]


def _require_grant(view: View, grant_id: bytes) -> Grant:
    grant = get_grant(view, grant_id)
    assert grant is not None, "the log was verified"
    return grant


def _describe_index(
    certified: CertifiedView, provider: str, period: Period, log: VerifiableAccessLog | None
) -> _Facts:
    cutoff_ms = period.indexed_until_ms if log is None else log.until_ms
    state = None if log is None else get_index(certified, provider, period.number, cutoff_ms)
    unopened_ids = [] if log is None else log.unopened_grant_ids
    until_ms = min(cutoff_ms, period.end_ms)
    is_premature = until_ms > certified.signed_ms + SIGNER_SKEW_MS_MAX
    return {
        "provider": provider,
        "period": period.number,
        "until_ms": until_ms,
        "is_newest": cutoff_ms == period.indexed_until_ms,
        "is_current": period.is_covered_by(cutoff_ms, certified.header.time_ms)
        and not is_premature,
        "unopened": state.index.unopened if state else 0,
        "unopened_grants": [_describe_parties(_require_grant(certified, x)) for x in unopened_ids],
        "confirmed": list(state.confirmed) if state else [],
        "differing": list(state.differing) if state else [],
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
                "description": grant.get_terms(terms.version).description,
                "fields": [],
                "records": [],
            },
        )
        entry["time_ms"] = time_ms
        entry["fields"] = sorted({*entry["fields"], *terms.fields})
        entry["records"].append(access[:HASH_BYTES].hex())
    return list(entries.values())


def _describe_notice(grant: Grant) -> _Facts:
    terms = grant.lifetime_terms
    return _describe_parties(grant) | {
        "purpose": grant.request.purpose,
        "description": terms.description,
        "searches": grant.searches,
        "exports": grant.exports,
        "exported_ms": grant.exported_ms,
        "calls": grant.calls,
        "fields": list(terms.fields),
        "row_filter": [
            {"field": each.field, "operator": each.operator, "values": list(each.values)}
            for each in terms.row_filter
        ],
        "amended": grant.version > 1,
    }


def _to_sentences(facts: _Facts) -> Iterator[str]:
    if not facts["is_whole"]:
        yield "This access log is incomplete: accesses may be missing."
    if facts["identifiers"]:
        yield f"This is the access log of the person with ID number {facts['identifiers'][0]}."
    if former := facts["identifiers"][1:]:
        yield f"It includes the person's former numbers: {', '.join(former)}."
    yield from _format_periods(facts)
    until = format_time(facts["until_ms"])
    if facts["is_complete"]:
        yield f"For these departments, the log is complete up to {until}."
    elif facts["has_all_lookups"]:
        scope = ", except in the datasets below" if facts["uncovered"] else ""
        yield f"For these departments, the log has every lookup in a table up to {until}{scope}."
        if any(notice["calls"] for notice in facts["notices"]):
            yield "A service call may have concerned this person without having an entry."
    else:
        yield "The log is not proven to be complete."
    yield from describe_uncovered(facts["uncovered"])
    if facts["from_ms"]:
        yield f"Accesses before {format_time(facts['from_ms'])} may have expired and be left out."
    yield (
        "This file proves what the providers recorded. It does not show whether the consumers "
        "confirm it."
    )
    yield from map(_format_access, facts["accesses"])
    yield from map(_format_notice, facts["notices"])
    yield "Reported exchanges, datasets without subject fields and deferred grants are not covered."


def _format_periods(facts: _Facts) -> Iterator[str]:
    scope = "all retained periods" if facts["period"] is None else f"only period {facts['period']}"
    retained = ", ".join(str(each["number"]) for each in facts["periods"]) or "none"
    yield f"This file is about {scope}. Periods on the ledger: {retained}."
    for period in facts["periods"]:
        providers = [each for each in facts["providers"] if each["period"] == period["number"]]
        if providers:
            start, end = format_time(period["start_ms"]), format_time(period["end_ms"])
            expired = " Part of it may have expired." if period["is_partly_expired"] else ""
            yield f"Period {period['number']} is from {start} to {end}.{expired}"
            yield from map(_format_provider, providers)


def _format_provider(provider: _Facts) -> str:
    if not provider["until_ms"]:
        return f"{provider['provider']} states that its data was used, but has no usage index yet."
    confirmed = ", ".join(provider["confirmed"])
    if not confirmed:
        confirmed = "nobody yet" if provider["is_whole"] else "nobody in this file"
    consumers = ", ".join(sorted({each["consumer"] for each in provider["unopened_grants"]}))
    remarks = {
        f"Disputed by {', '.join(provider['differing'])}.": provider["differing"],
        "There is a newer one.": not provider["is_newest"],
        "It awaits an update, which may add accesses.": not provider["is_current"],
        "The person's accesses in it are missing, in whole or in part.": not provider["is_whole"],
        f"Accesses that it cannot attribute: {provider['unopened']}.": provider["unopened"],
        f"It states that {consumers} made them. They may concern this person.": consumers,
    }
    return (
        f"{provider['provider']}: usage index up to {format_time(provider['until_ms'])}, "
        f"cross-checked against its receipts by {confirmed}. "
        f"{' '.join(text for text, applies in remarks.items() if applies)}"
    )


def _format_access(entry: _Facts) -> str:
    count = len(entry["records"])
    when = format_time(entry["time_ms"]) + (f" ({count} times that day)" if count > 1 else "")
    lead = f"{when}: {entry['provider']} states that"
    if entry["dataset"] == ACCESS_LOG_DATASET:
        return f"{lead} its log was viewed through {entry['consumer']}."
    dataset = f"{entry['provider']}/{entry['dataset']}"
    purpose = explain_term(entry["purpose"], entry["description"])
    fields = ", ".join(entry["fields"]) or "none"
    if entry["mode"] == "write":
        return (
            f"{lead} {entry['consumer']} sent data to {dataset} for {purpose}, "
            f"and that the request or its response named this person. Operation: {fields}."
        )
    mode = "service call (read)" if entry["mode"] == "read" else entry["mode"]
    return (
        f"{lead} there was a {mode} by {entry['consumer']} in {dataset} for {purpose}. "
        f"Fields: {fields}."
    )


def _format_notice(notice: _Facts) -> str:
    conditions = (RowCondition(**condition) for condition in notice["row_filter"])
    rows = f"rows where {format_row_filter(conditions)}" if notice["row_filter"] else "all rows"
    latest = f", the latest at {format_time(notice['exported_ms'])}" if notice["exports"] else ""
    amended = " These terms cover all versions of the amended grant." if notice["amended"] else ""
    verb = "was allowed at most to" if notice["amended"] else "may"
    fields = ", ".join(notice["fields"])
    if notice["calls"]:
        scope, counts = f"call {fields}", f"Calls: {notice['calls']}."
    else:
        scope = f"read {fields} in {rows}"
        counts = f"Searches: {notice['searches']}. Exports: {notice['exports']}{latest}."
    return (
        f"{notice['consumer']} {verb} {scope} of {notice['provider']}/{notice['dataset']} for "
        f"{explain_term(notice['purpose'], notice['description'])}. "
        f"{notice['provider']} states these totals for all periods. {counts}{amended}"
    )
