"""The route that downloads a department's record of processing activities."""

from datetime import UTC, datetime
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from starlette.responses import Response

from common.i18n import Language
from common.workbook import XLSX, Sheet, render_csv, render_workbook
from node.handlers.ledger_reads import open_snapshot
from node.handlers.scope import check_unscoped
from node.http.authorization import AuditorOrDpo, DepartmentDep
from node.http.openapi_bodies import produces
from node.http.routing import StrictRoute
from node.privacy.grant_descriptions import iter_grants
from node.privacy.processing_record import build_processing_record

router = APIRouter(tags=["audit"], route_class=StrictRoute)


@router.get("/processing-activities", **produces(XLSX, "text/csv"))
def get_processing_record(
    department: DepartmentDep,
    token: AuditorOrDpo,
    file_format: Annotated[Literal["xlsx", "csv"], Query(alias="format")] = "xlsx",
    language: Literal["en", "zh-Hans"] = "en",
) -> Response:
    """Download this department's record of processing activities (GDPR Art. 30).

    It has one row for each grant in force on personal data that the department provides or holds.
    """
    check_unscoped(token)
    name, now_ms = department.name, department.node.ledger_clock.now_ms()
    with open_snapshot(department) as view:
        sheet = build_processing_record(
            view, name, iter_grants(view, name), Language(language), now_ms=now_ms
        )
    return download_sheet(sheet, f"processing-activities-{name}.{file_format}", now_ms=now_ms)


def download_sheet(sheet: Sheet, file_name: str, *, now_ms: int) -> Response:
    """Respond with a sheet as an attachment, in CSV or XLSX according to its ASCII file name."""
    headers = {"Content-Disposition": f'attachment; filename="{file_name}"'}
    if file_name.endswith(".csv"):
        return Response(render_csv(sheet), media_type="text/csv", headers=headers)
    content = render_workbook([sheet], created=datetime.fromtimestamp(now_ms // 1000, UTC))
    return Response(content, media_type=XLSX, headers=headers)
