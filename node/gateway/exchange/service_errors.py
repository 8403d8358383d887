"""Tells the responses of a failing service from its answers, in the same way at both nodes."""

from contracts.services import ResponseHead
from node.gateway.exchange.spool import SpooledResult
from node.gateway.protocols.soap import is_sender_fault


def is_service_error(head: ResponseHead, result: SpooledResult) -> bool:
    """Return whether a finished response says that the service failed. Blocking for status 500.

    That is every status from 500 on, except a SOAP fault that blames the request: SOAP 1.1 §6.2
    sends all faults with status 500. An envelope that exceeds the body's first chunk is an error.
    """
    if head.status != 500 or result.count < 2:
        return head.status >= 500
    return not is_sender_fault(head.content_type, result.chunk(1))
