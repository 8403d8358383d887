"""The route that downloads a department's record of processing activities."""

from typing import Annotated, Literal

from fastapi import APIRouter, Query
from starlette.responses import Response

from common.workbook import XLSX
from node.web.handlers import processing_activities
from node.web.http.authorization import AuditorOrDpo, DepartmentDep
from node.web.http.downloads import attachment_response
from node.web.http.openapi_bodies import produces
from node.web.http.routing import StrictRoute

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
    download = processing_activities.get_processing_record(department, token, file_format, language)
    return attachment_response(download)
