"""Opens inquiries between departments, and replies to them (`contracts.inquiries`)."""

from contracts.inquiries import InquiryOpen, InquiryReply
from node.credentials.tokens import Token
from node.handlers.context import DepartmentContext
from node.handlers.schemas.oversight import InquiryBody
from node.handlers.schemas.sharing import Decision, DryRunResult, WriteResult
from node.handlers.submit import WriteOptions, write


async def open_inquiry(
    department: DepartmentContext, token: Token, payload: InquiryBody, options: WriteOptions
) -> WriteResult | DryRunResult:
    """Ask a department for an explanation."""
    grant_id = None if payload.grant_id is None else bytes.fromhex(payload.grant_id)
    body = InquiryOpen(
        payload.department, payload.topic, grant_id, payload.since_ms, payload.reason
    )
    return await write(department, token, options, kind="inquiry.open", body=body)


async def reply_to_inquiry(
    department: DepartmentContext,
    token: Token,
    inquiry_id: str,
    reply: Decision,
    options: WriteOptions,
) -> WriteResult | DryRunResult:
    """Reply to an inquiry to this department."""
    body = InquiryReply(bytes.fromhex(inquiry_id), reply.reason)
    return await write(department, token, options, kind="inquiry.reply", body=body)
