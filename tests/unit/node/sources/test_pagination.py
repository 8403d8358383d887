"""`node.sources.pagination`: detecting the pagination conventions of common public APIs."""

from typing import Any

import pytest

from node.sources.pagination import IncompleteResponse, Pagination

ROWS = [{"id": number} for number in range(60)]

ANSWERS: dict[str, tuple[str, dict[str, Any], dict[str, Any]]] = {
    "Airtable": ("records", {"offset": "itrX/recY"}, {}),
    "Algolia": (
        "hits",
        {"nbHits": 250, "page": 0, "nbPages": 5, "hitsPerPage": 60, "processingTimeMS": 70},
        {"nbHits": 60, "page": 0, "nbPages": 1, "hitsPerPage": 1000, "processingTimeMS": 70},
    ),
    "ArcGIS": ("features", {"exceededTransferLimit": True}, {"spatialReference": {"wkid": 4326}}),
    "ArcGIS as GeoJSON": ("features", {"properties": {"exceededTransferLimit": True}}, {}),
    "BigQuery": ("rows", {"pageToken": "a"}, {"totalRows": "60", "jobComplete": True}),
    "Bitbucket": ("values", {"isLastPage": False, "size": 60}, {"isLastPage": True, "size": 60}),
    "CKAN": (
        "result.records",
        {"result": {"total": 250, "_links": {"start": "/"}}},
        {"result": {"total": 60, "_links": {"start": "/"}, "records_truncated": False}},
    ),
    "CKAN, cut": ("result.records", {"result": {"records_truncated": True}}, {}),
    "CMIS": ("objects", {"hasMoreItems": True, "numItems": 60}, {"hasMoreItems": False}),
    "CSW": (
        "records",
        {"@numberOfRecordsMatched": "250", "@nextRecord": "61"},
        {"@numberOfRecordsMatched": "60", "@nextRecord": "0", "@numberOfRecordsReturned": "60"},
    ),
    "DataTables": (
        "data",
        {"recordsTotal": 250, "recordsFiltered": 250},
        {"recordsTotal": 250, "recordsFiltered": 60},
    ),
    "DataTables before 1.10": ("aaData", {"iTotalDisplayRecords": "250"}, {"iTotalRecords": 60}),
    "Directus": (
        "data",
        {"meta": {"total_count": 900, "filter_count": 250}},
        {"meta": {"total_count": 900, "filter_count": 60}},
    ),
    "Django REST": ("results", {"count": 250, "next": "/2"}, {"count": 60, "next": None}),
    "DynamoDB": ("Items", {"Count": 60, "LastEvaluatedKey": {"id": {"S": "a"}}}, {"Count": 60}),
    "Elasticsearch": (
        "hits.hits",
        {"took": 900, "hits": {"total": {"value": 250, "relation": "eq"}}},
        {"took": 900, "_shards": {"total": 5, "failed": 0}, "hits": {"total": {"value": 60}}},
    ),
    "Elasticsearch, late": ("hits.hits", {"timed_out": True}, {"timed_out": False}),
    "Elasticsearch, without a part": ("hits.hits", {"_shards": {"failed": 1}}, {}),
    "FHIR": (
        "entry",
        {"total": 250, "link": [{"relation": "next", "url": "/2"}]},
        {"total": 60, "link": [{"relation": "self", "url": "/1"}]},
    ),
    "GeoServer WFS 1": ("features", {"totalFeatures": 250}, {"totalFeatures": 60}),
    "GeoServer WFS 2": (
        "features",
        {"numberMatched": 250, "numberReturned": 60},
        {"numberMatched": 60, "numberReturned": 60, "timeStamp": "2024-01-02T03:04:05Z"},
    ),
    "GitHub's search": ("items", {"incomplete_results": True}, {"incomplete_results": False}),
    "Google": ("items", {"nextPageToken": "a"}, {"nextPageToken": ""}),
    "GraphQL": (
        "data.city.people.nodes",
        {"data": {"city": {"people": {"pageInfo": {"hasNextPage": True, "endCursor": "a"}}}}},
        {"data": {"city": {"people": {"pageInfo": {"hasNextPage": False, "endCursor": "a"}}}}},
    ),
    "HAL": ("_embedded.people", {"_links": {"next": {"href": "/2"}}}, {"total": 60, "count": 60}),
    "HubSpot": ("results", {"paging": {"next": {"after": "60"}}}, {}),
    "Hydra": (
        "hydra:member",
        {"hydra:view": {"hydra:next": "/2"}},
        {"hydra:totalItems": 60, "hydra:view": {"@id": "/1"}},
    ),
    "in German": ("ergebnisse", {"anzahl": 250}, {"anzahl": 60}),
    "Jira": ("issues", {"startAt": 0, "total": 250}, {"startAt": 0, "total": 60}),
    "jqGrid": ("rows", {"page": 1, "total": 5, "records": 250}, {"total": 1, "records": 60}),
    "JSON:API": ("data", {"links": {"next": "/2", "last": "/5"}}, {"links": {"next": None}}),
    "Laravel": ("data", {"next_page_url": "/2", "to": 60}, {"next_page_url": None, "to": 60}),
    "Mongoose": ("docs", {"totalDocs": 250, "nextPage": 2}, {"totalDocs": 60, "nextPage": None}),
    "OAI-PMH": ("records", {"resumptionToken": {"#text": "a"}}, {"resumptionToken": ""}),
    "OData 2": ("d.results", {"d": {"__next": "/2"}}, {"d": {"__count": "60"}}),
    "OData 4": ("value", {"@odata.nextLink": "/2"}, {"@odata.count": 60}),
    "OpenDataSoft 1": (
        "records",
        {"nhits": 250, "parameters": {"rows": 60, "start": 0}},
        {"nhits": 60, "parameters": {"rows": 1000, "start": 0}},
    ),
    "OpenDataSoft 2": ("results", {"total_count": 250}, {"total_count": 60}),
    "OpenSearch": ("feed.entry", {"feed": {"openSearch$totalResults": {"$t": "250"}}}, {}),
    "Oracle REST": ("items", {"hasMore": True, "limit": 60}, {"hasMore": False, "limit": 1000}),
    "Salesforce": ("records", {"totalSize": 60, "done": False}, {"totalSize": 60, "done": True}),
    "Solr": (
        "response.docs",
        {"response": {"numFound": 250}},
        {
            "responseHeader": {"QTime": 900, "params": {"rows": "1000"}},
            "response": {"numFound": 60},
        },
    ),
    "Spring Data": (
        "content",
        {"totalElements": 250, "numberOfElements": 60, "number": 0, "last": False},
        {"totalElements": 60, "numberOfElements": 60, "number": 0, "last": True, "size": 1000},
    ),
    "Spring Data, a slice": ("content", {"last": False, "size": 60}, {"last": True, "size": 60}),
    "Stripe": ("data", {"has_more": True}, {"has_more": False}),
    "Twitter": ("users", {"next_cursor": 1374, "total": None}, {"next_cursor": 0}),
    "Typesense": ("hits", {"found": 250, "out_of": 900}, {"found": 60, "out_of": 900}),
    "Zendesk": ("tickets", {"end_of_stream": False}, {"end_of_stream": True}),
    "Zoho": ("data", {"info": {"more_records": True}}, {"info": {"more_records": False}}),
    "with texts for booleans": ("items", {"has_more": "true"}, {"has_more": "false"}),
    "with numbers that say nothing": (
        "items",
        {"remaining_results": 190},
        {
            "status": 200,
            "timestamp": 1704067200,
            "version": 300,
            "year": 2024,
            "total_amount": 9000,
            "total_time": 700,
            "nextUpdate": "2024-01-02",
            "rateLimit": {"remaining": 4999, "limit": 5000},
            "maxRecords": 2000,
        },
    ),
}


def with_rows(envelope: dict[str, Any], path: str) -> dict[str, Any]:
    """Put the rows at a path of an answer."""
    name, _, rest = path.partition(".")
    return {**envelope, name: with_rows(envelope.get(name, {}), rest) if rest else ROWS}


def is_refused_or_followed(paging: Pagination, content: Any, headers: dict[str, str]) -> bool:
    try:
        if paging.next_page(content, headers, count=60, page=60) is not None:
            return True
        paging.is_complete(200, content, headers, count=60, page=60)
    except IncompleteResponse:
        return True
    return False


@pytest.mark.parametrize("name", ANSWERS)
def test_an_answer_with_more_pages_is_told_from_a_complete_one(name: str) -> None:
    rows, more, complete = ANSWERS[name]
    assert is_refused_or_followed(Pagination(rows), with_rows(more, rows), {})
    assert not is_refused_or_followed(Pagination(rows), with_rows(complete, rows), {})


@pytest.mark.parametrize(
    ("more", "complete"),
    [
        ({"x-pagination": '{"TotalCount":250}'}, {"x-pagination": '{"TotalCount":60}'}),
        ({"total-count": "250"}, {"total-count": "60", "page-items": "1000", "x-cache-hits": "99"}),
        ({"x-pagination-page-count": "5"}, {"x-pagination-page-count": "1"}),
        ({"x-ms-continuation": "a"}, {"x-ms-request-id": "900", "content-length": "9000"}),
        ({"next-range": "]a..; max=60"}, {"accept-ranges": "id", "age": "900"}),
        ({"Link": '</1>; rel=prev, </2;v=1?a>; title="a=b"; rel="next last"'}, {"Link": "</1>"}),
    ],
)
def test_a_header_with_more_pages_is_told_from_others(
    more: dict[str, str], complete: dict[str, str]
) -> None:
    assert is_refused_or_followed(Pagination(), ROWS, more)
    assert not is_refused_or_followed(Pagination(), ROWS, complete)


def test_an_empty_cursor_does_not_outweigh_a_sign_that_there_is_more() -> None:
    paging = Pagination("items", cursor="after")
    assert not is_refused_or_followed(paging, {"items": ROWS, "after": None}, {})
    assert is_refused_or_followed(paging, {"items": ROWS, "after": None, "has_more": True}, {})
    link = {"Link": '</2>; rel="next"'}
    assert is_refused_or_followed(paging, {"items": ROWS, "after": None}, link)


def test_the_number_of_shown_rows_does_not_replace_the_total() -> None:
    for name in ("matches", "display_count", "filtered"):
        assert is_refused_or_followed(
            Pagination("items"), {"items": ROWS, name: 3, "total": 250}, {}
        )


@pytest.mark.parametrize("position", [60, 61, "60"])
def test_the_position_after_the_last_row_is_no_sign_of_more(position: object) -> None:
    content = {"items": ROWS, "next_offset": position}
    for paging, total, is_partial in (
        (Pagination("items"), 60, False),
        (Pagination("items", total="total"), 60, False),
        (Pagination("items", page_rows=0), None, False),
        (Pagination("items"), None, True),
        (Pagination("items"), 250, True),
    ):
        assert is_refused_or_followed(paging, {**content, "total": total}, {}) is is_partial
    for sign in ({"next": "/2"}, {"has_more": True}):
        assert is_refused_or_followed(Pagination("items"), {"items": ROWS, "total": 60, **sign}, {})


def test_the_advice_names_the_cursor_if_the_answer_has_one() -> None:
    content = {"items": ROWS, "isLastPage": False, "nextPageStart": 60}
    with pytest.raises(IncompleteResponse, match='cursor = "nextPageStart".*cursor_parameter'):
        Pagination("items").next_page(content)


@pytest.mark.parametrize(
    "sign",
    [
        *({"success": False}, {"Ok": 0}, {"isSuccess": False}, {"meta": {"success": "false"}}),
        *({"errors": ["no quota"]}, {"hasErrors": True}, {"status": "error"}, {"errno": 5}),
        *({"error": {"base": {"name": ["x"]}}}, {"errcode": -1}, {"fault": {"code": "x"}}),
        *({"meta": {"error": "late"}}, {"result": {"error": "late"}}, {"success": [False]}),
        *({"result": {"people": {"error": "late"}}}, {"result_state": "Fail"}),
        *({"error": {"message": "late"}}, {"code": 200, "errors": [{"message": "late"}]}),
    ],
)
def test_an_answer_that_reports_an_error_is_told_from_others(sign: dict[str, Any]) -> None:
    rows = "result.people.rows"
    assert Pagination(rows).reports_error(with_rows(sign, rows))


@pytest.mark.parametrize(
    "sign",
    [
        *({"status": 500}, {"statusCode": "503"}, {"meta": {"code": 500}}, {"status": "pending"}),
        *({"errorMessage": "db down"}, {"errmsg": "查询不成功"}, {"errmsg": "was not successful"}),
        *({"status": 0, "errorMessage": "no quota"}, {"errorMessage": "2 of 3 succeeded"}),
        *({"code": 1001, "msg": "token expired"}, {"message": "database unavailable", "total": 0}),
        *({"code": 1001}, {"meta": {"code": "TOKEN_EXPIRED"}}, {"message": "no token found"}),
    ],
)
def test_a_status_or_message_of_a_failure_counts_only_if_no_rows_came(sign: dict[str, Any]) -> None:
    assert Pagination("items").reports_error({**sign, "items": []})
    assert Pagination("items").reports_error(sign)
    assert not Pagination("items").reports_error({**sign, "items": ROWS})


@pytest.mark.parametrize(
    "sign",
    [
        {
            "success": True,
            "status": "ok",
            "error": None,
            "errors": [],
            "message": "2 failed before",
        },
        {"status": 200, "code": "200", "errcode": 0, "errmsg": "ok", "error": {"code": "00"}},
        {"error": [False], "hasErrors": "no", "errorMessage": "No error.", "default": "x"},
        {"region": {"code": 431}, "count": 450, "query": {"status": "failed"}, "total": 500},
        {"columns": {"fault": "text", "error": "text"}, "timeout": 30, "success": None},
        {"errcode": 0, "errmsg": "查询完毕", "error": {"code": "0", "message": "Normal"}},
        {"errmsg": "成功", "errorMsg": "操作成功", "hasError": "N"},
        {"errorMessage": "Query succeeded", "errmsg": "request:ok"},
        {"request": {"status": "pending"}, "errno": 0, "error_description": "Normal"},
        *({"code": 1, "msg": "查询成功"}, {"code": 20000, "success": True, "message": "Normal"}),
        *({"message": "No records found."}, {"message": None, "code": "00000", "messages": []}),
    ],
)
def test_an_answer_without_an_error_reports_none(sign: dict[str, Any]) -> None:
    assert not Pagination("items").reports_error({**sign, "items": []})
    assert not Pagination("errors").reports_error({**sign, "errors": ROWS})


@pytest.mark.parametrize("name", ANSWERS)
def test_no_common_interface_seems_to_report_an_error(name: str) -> None:
    rows, _, complete = ANSWERS[name]
    assert not Pagination(rows).reports_error(with_rows(complete, rows))
