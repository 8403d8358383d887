"""Converts X-Road operational-monitoring records to reports and acknowledgements. Performs no I/O.

Every X-Road exchange produces two records: one from the client's security server and one from the
producer's. Records may be duplicated, out of order or unpaired, and some describe timeouts. Keys
and enumerations are case-insensitive, and the string "None" means null. Every record read is
counted as either used or refused.

Each department imports its own side. An entry's id consists of values that both records share, so
the client's acknowledgement finds the producer's receipt.
"""

import json
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

Side = Literal["client", "producer"]

Grants = Mapping[tuple[str, str], Mapping[str, Any]]
"""For each client and service, the `grant_id` and any other values that its exchanges share."""

REASONS: dict[str, str] = {
    "no-record": "The value is not a monitoring record object.",
    "no-side": "The security server type is missing or unknown.",
    "no-message-id": "The message id is missing, so the record cannot be paired.",
    "no-parties": "The client or the service is missing.",
    "no-time": "The request time is missing.",
    "failed": "The exchange failed or timed out; no data was transferred.",
    "duplicate": "The same record was already read.",
    "contradiction": "It conflicts with another record of the same side and exchange.",
    "other-side": "It is the other department's record, which that department imports.",
    "size-mismatch": "The client's and the producer's records report different sizes.",
    "no-grant": "No grant is mapped to this client and service.",
}
"""Descriptions of the reasons for refusing a record, by code."""


@dataclass(frozen=True, slots=True)
class MonitoringRecord:
    """One security server's record of an exchange. Sizes are in bytes, -1 if unknown.

    Attributes:
        subjects: Identifiers of data subjects. X-Road records none, but a producer can add them.
    """

    side: Side
    message_id: str
    client: str
    service: str
    request_ms: int
    request_bytes: int
    response_bytes: int
    issue: str
    subjects: tuple[str, ...]

    @property
    def key(self) -> tuple[str, str, str]:
        """The values that identify the exchange in both sides' records."""
        return self.message_id, self.client, self.service


@dataclass(slots=True)
class ImportResult:
    """The result of a conversion.

    Attributes:
        read: Number of records read. Equals `used` plus the total of `refused`.
        used: Number of records converted to entries.
        paired: Number of used records whose counterpart was also read.
        refused: Number of refused records by reason code.
        entries: The exchanges of a producer, or the acknowledgements of a client.
    """

    read: int = 0
    used: int = 0
    paired: int = 0
    refused: Counter[str] = field(default_factory=Counter)
    entries: list[dict[str, Any]] = field(default_factory=list)


def iter_records(text: str) -> Iterator[object]:
    """Yield the records in a JSON list, an object with `records`, or concatenated objects.

    An object with `client` and `producer` contains two records. One with `data` and `columns`
    contains a table of records, as in X-Road's open data.

    Raises:
        ValueError: The text is not JSON.
    """
    decoder = json.JSONDecoder()
    offset = 0
    while offset < len(text):
        if text[offset].isspace():
            offset += 1
            continue
        value, offset = decoder.raw_decode(text, offset)
        items = _unwrap_list(value)
        for item in items if isinstance(items, list) else [value]:
            yield from _split_pair(item)


def _unwrap_list(value: object) -> object:
    """Return the list of records in a JSON value. Any other result means a single record."""
    if not isinstance(value, dict):
        return value
    columns, rows = value.get("columns"), value.get("data")
    if not isinstance(columns, list) or not isinstance(rows, list):
        return value.get("records")
    names = [str(column) for column in columns]
    return [
        dict(zip(names, row, strict=True))
        if isinstance(row, list) and len(row) == len(names)
        else row
        for row in rows
    ]


def _split_pair(value: object) -> Iterator[object]:
    if isinstance(value, dict) and {"client", "producer"} & value.keys():
        for side in ("client", "producer"):
            if value.get(side) is not None:
                yield value[side]
    else:
        yield value


def parse_record(value: object) -> MonitoringRecord | str:
    """Parse a record, returning a code from `REASONS` if it is unusable."""
    if not isinstance(value, dict):
        return "no-record"
    values = {
        str(key).lower(): None if content in ("", "None", "null", "-") else content
        for key, content in value.items()
    }
    side = str(values.get("securityservertype")).strip().lower()
    if side not in ("client", "producer"):
        return "no-side"
    if _has_failed(values):
        return "failed"
    message_id = values.get("messageid")
    if not isinstance(message_id, str):
        return "no-message-id"
    client = _build_identifier(values, "client", ("xroadinstance", "memberclass", "membercode"))
    service = _build_identifier(
        values, "service", ("xroadinstance", "memberclass", "membercode", "code")
    )
    if client is None or service is None:
        return "no-parties"
    request_ms = _parse_int(values.get("requestints"))
    if request_ms < 0:
        return "no-time"
    return MonitoringRecord(
        side="client" if side == "client" else "producer",
        message_id=message_id,
        client=client,
        service=service,
        request_ms=request_ms,
        request_bytes=_parse_size(values, "request"),
        response_bytes=_parse_size(values, "response"),
        issue=str(values.get("messageissue") or message_id)[:200],
        subjects=_parse_subjects(values.get("subjects")),
    )


def _parse_subjects(value: object) -> tuple[str, ...]:
    if value is None:
        return ()
    return tuple(map(str, value)) if isinstance(value, list) else (str(value),)


def _has_failed(values: Mapping[str, Any]) -> bool:
    """Return whether the exchange ended in a SOAP fault, another failure or a timeout."""
    succeeded = str(values.get("succeeded")).strip().lower()
    if succeeded in ("false", "0") or values.get("soapfaultcode") is not None:
        return True
    return "responseints" in values and values["responseints"] is None


def _build_identifier(
    values: Mapping[str, Any], party: str, required: tuple[str, ...]
) -> str | None:
    """Return the X-Road identifier instance/class/member[/subsystem][/code], if it is complete."""
    parts = {part: values.get(party + part) for part in (*required, "subsystemcode")}
    if any(parts[part] is None for part in required):
        return None
    order = ("xroadinstance", "memberclass", "membercode", "subsystemcode", "code")
    return "/".join(str(parts[part]) for part in order if parts.get(part) is not None)


def _parse_int(value: object) -> int:
    """Parse an integer or its string form, returning -1 if it is invalid."""
    try:
        return int(str(value))
    except ValueError:
        return -1


def _parse_size(values: Mapping[str, Any], direction: str) -> int:
    for measure in ("mimesize", "soapsize", "size"):
        size = _parse_int(values.get(direction + measure))
        if size >= 0:
            return size
    return -1


def convert_records(values: Iterable[object], *, side: Side, grants: Grants) -> ImportResult:
    """Convert one side's monitoring records to reports or acknowledgements."""
    result = ImportResult()
    pairs: dict[tuple[str, str, str], dict[str, MonitoringRecord]] = {}
    for value in values:
        result.read += 1
        record = parse_record(value)
        if isinstance(record, str):
            result.refused[record] += 1
            continue
        pair = pairs.setdefault(record.key, {})
        first = pair.setdefault(record.side, record)
        if first is not record:
            result.refused["duplicate" if first == record else "contradiction"] += 1
    for pair in pairs.values():
        _convert_pair(result, pair, side=side, grants=grants)
    assert result.read == result.used + result.refused.total()
    return result


def _convert_pair(
    result: ImportResult,
    pair: Mapping[str, MonitoringRecord],
    *,
    side: Side,
    grants: Grants,
) -> None:
    """Add this side's record of an exchange to the result, or count why it is refused."""
    own = pair.get(side)
    other = pair.get("client" if side == "producer" else "producer")
    if other is not None:
        result.refused["other-side"] += 1
    if own is None:
        return
    if other is not None and _sizes(own) != _sizes(other):
        result.refused["size-mismatch"] += 1
        return
    defaults = grants.get((own.client, own.service))
    if defaults is None:
        result.refused["no-grant"] += 1
        return
    result.used += 1
    result.paired += other is not None
    result.entries.append(_build_entry(own, defaults))


def _sizes(record: MonitoringRecord) -> tuple[int, int]:
    return record.request_bytes, record.response_bytes


def _build_entry(record: MonitoringRecord, defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Build a client's acknowledgement, or a producer's external exchange."""
    entry = {"grant_id": defaults["grant_id"], "id": " ".join(record.key)}
    if record.side == "client":
        return entry
    return {
        **defaults,
        **entry,
        "case": record.issue,
        "subjects": record.subjects,
        "time_ms": record.request_ms,
        "size_bytes": max(record.response_bytes, 0),
    }
