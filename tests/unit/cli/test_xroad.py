"""X-Road monitoring import: every record is either used or rejected with a reason."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cli.xroad import (
    REASONS,
    ImportResult,
    MonitoringRecord,
    Side,
    convert_records,
    iter_records,
    parse_record,
)
from contracts.external_exchanges import parse_external_exchange

GRANT = "ab" * 32
CLIENT = "ee-dev/COM/11022625/ef-dev-gas"
SERVICE = "ee-dev/COM/11022625/ef-dev-adm/estfeedData"


def record(side: str = "Client", message: str = "m-1", **changes: Any) -> dict[str, Any]:
    """Return a monitoring record from a client's or producer's security server."""
    made = {
        "securityServerType": side,
        "messageId": message,
        "requestInTs": 1_506_183_487_913,
        "responseInTs": 1_506_183_488_128,
        "clientXRoadInstance": "ee-dev",
        "clientMemberClass": "COM",
        "clientMemberCode": "11022625",
        "clientSubsystemCode": "ef-dev-gas",
        "serviceXRoadInstance": "ee-dev",
        "serviceMemberClass": "COM",
        "serviceMemberCode": "11022625",
        "serviceSubsystemCode": "ef-dev-adm",
        "serviceCode": "estfeedData",
        "requestMimeSize": 1_864,
        "responseMimeSize": 2_013,
        "succeeded": True,
        "messageIssue": None,
    }
    return made | changes


def read(values: list[Any], side: Side = "producer") -> ImportResult:
    grants = {(CLIENT, SERVICE): {"grant_id": GRANT}}
    return convert_records(values, side=side, grants=grants)


def test_both_parties_derive_same_id_and_producer_reports_subjects() -> None:
    values = [record("Client"), record("Producer", subjects=[38001085718])]
    receipts, acknowledgements = read(values, "producer"), read(values, "client")
    assert (receipts.read, receipts.used, receipts.paired) == (2, 1, 1)
    [receipt], [acknowledgement] = receipts.entries, acknowledgements.entries
    assert acknowledgement == {"grant_id": GRANT, "id": receipt["id"]}
    exchange = parse_external_exchange(json.dumps(receipt).encode())
    assert (exchange.subjects, exchange.rows, exchange.size_bytes) == (("38001085718",), 0, 2_013)


@pytest.mark.parametrize(
    ("reason", "value"),
    [
        ("no-record", "words"),
        ("no-record", None),
        ("no-side", record(securityServerType="Proxy")),
        ("no-side", {}),
        ("no-message-id", record(messageId=None)),
        ("no-message-id", record(messageId="None")),
        ("no-parties", record(clientMemberCode="None")),
        ("no-parties", record(serviceCode="")),
        ("no-time", record(requestInTs="soon")),
        ("failed", record(succeeded=False)),
        ("failed", record(succeeded="FALSE")),
        ("failed", record(responseInTs=None)),
        ("failed", record(soapFaultCode="Server.ClientProxy.NetworkError")),
    ],
)
def test_unusable_record_is_rejected_with_reason(reason: str, value: Any) -> None:
    assert parse_record(value) == reason
    found = read([record("Producer"), value])
    assert (found.read, found.used, dict(found.refused)) == (2, 1, {reason: 1})


def test_alternative_spellings_parse_identically() -> None:
    odd = {key.upper(): value for key, value in record(" PRODUCER ").items()}
    odd |= {"REQUESTINTS": "1506183487913", "SUCCEEDED": "True", "MESSAGEISSUE": "None"}
    assert parse_record(odd) == parse_record(record("Producer"))


def test_duplicate_conflicting_and_unpaired_records_are_distinguished() -> None:
    values = [
        record("Producer"),
        record("Producer"),
        record("Producer", responseMimeSize=9),
        record("Client"),
        record("Client", "m-2"),
        record("Producer", "m-3"),
        record("Client", "m-3", requestMimeSize=1),
        record("Producer", "m-4", serviceCode="another"),
        record("Producer", "m-5"),
    ]
    found = read(values)
    assert (found.read, found.used, found.paired) == (9, 2, 1)
    assert dict(found.refused) == {
        "duplicate": 1,
        "contradiction": 1,
        "other-side": 3,
        "size-mismatch": 1,
        "no-grant": 1,
    }


def test_file_may_be_list_api_response_or_concatenated_objects() -> None:
    pair = {"client": record("Client"), "producer": record("Producer"), "messageId": "m-1"}
    one = [record("Client"), record("Producer")]
    for text in (
        json.dumps(one),
        json.dumps({"records": one}),
        "\n".join(map(json.dumps, one)),
        json.dumps(pair) + "\n",
        json.dumps({"columns": list(one[0]), "data": [list(each.values()) for each in one]}),
    ):
        assert list(iter_records(text)) == one
    assert list(iter_records('{"columns": ["a"], "data": [["x", "y"], 3]}')) == [["x", "y"], 3]
    orphan = {"client": record("Client"), "producer": None}
    assert list(iter_records(json.dumps(orphan))) == one[:1]
    with pytest.raises(ValueError):
        list(iter_records("{"))


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=8),
    lambda inner: st.dictionaries(st.sampled_from([*record(), "x"]), inner, max_size=17),
    max_leaves=20,
)


@given(st.lists(VALUES | st.sampled_from([record("Client"), record("Producer")]), max_size=8))
def test_any_input_is_used_or_rejected_with_known_reason(values: list[Any]) -> None:
    for side in ("client", "producer"):
        found = read(values, side)  # type: ignore[arg-type]
        assert found.read == len(values) == found.used + found.refused.total()
        assert set(found.refused) <= set(REASONS)


def test_real_xroad_records_are_paired_or_explained(external_data: Path) -> None:
    directory = external_data / "data/xroad-metrics/integration_tests/ci_anonymizer/data"
    values = [
        value
        for name in ("clean_documents", "more_clean_documents", "clean_processing_documents")
        for value in iter_records((directory / f"{name}.json").read_text(encoding="utf-8"))
    ]
    halves = [half for half in map(parse_record, values) if isinstance(half, MonitoringRecord)]
    grants = {(half.client, half.service): {"grant_id": GRANT} for half in halves}
    found = convert_records(values, side="producer", grants=grants)
    assert (found.read, found.used, found.paired) == (23, 7, 6)
    assert dict(found.refused) == {"failed": 10, "other-side": 6}
