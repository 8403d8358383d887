"""Exports a department's record of processing activities (`handlers.processing_record`)."""

from typing import Literal

from common.i18n import N_, Language
from common.workbook import Sheet
from node.web.handlers.context import DepartmentContext
from node.web.handlers.downloads import Download, render_sheet
from node.web.handlers.grant_descriptions import iter_grants
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.processing_record import build_processing_record, select_activities
from node.web.handlers.scope import check_unscoped
from node.web.tokens import Token


def get_processing_record(
    department: DepartmentContext,
    token: Token,
    file_format: Literal["xlsx", "csv"] = "xlsx",
    language: Literal["en", "zh-Hans"] = "en",
) -> Download:
    """Download this department's record of processing activities (GDPR Art. 30)."""
    check_unscoped(token)
    name = department.name
    now_ms = department.node.ledger_clock.now_ms()
    translator = Language(language, department.node.config.console.zone)
    with open_snapshot(department) as view:
        grants = select_activities(view, iter_grants(view, name), now_ms=now_ms)
        sheet = build_processing_record(view, name, grants, translator, now_ms=now_ms)
    if file_format == "csv":  # programs expect the headings in the first line
        notes = " ".join(sheet.notes)
        rows = [(*row, notes) for row in sheet.rows]
        sheet = Sheet(sheet.title, (), (*sheet.headings, translator(N_("Notes"))), rows)
    return render_sheet(sheet, f"processing-activities-{name}.{file_format}", now_ms=now_ms)
