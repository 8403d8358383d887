"""Tells a consumer why a source failed.

The source's own message is only logged, because it can name hosts and quote data.
"""

import structlog

from contracts.services import CALL_MEDIA_TYPE
from node.exchange.provider.adapter import Adapter
from node.exchange.provider.query_adapter import AccessLogAdapter
from node.peers.rpc import RpcError
from node.sources.base import SourceUnavailable

log = structlog.get_logger("concordat.exchange")


def translate_source_failure(
    error: SourceUnavailable | TimeoutError, adapter: Adapter, dataset_name: str
) -> RpcError:
    """Log the failure of an adapter's read, and return the error that the consumer receives."""
    if isinstance(error, TimeoutError):
        error = SourceUnavailable("the read did not finish", cause="timeout")
    if error.cause == "timeout":
        log.warning("source timed out", dataset=dataset_name, error=str(error))
        return RpcError("source-timeout", error.public_detail or _describe_timeout(adapter))
    log.warning("source unavailable", dataset=dataset_name, error=str(error))
    if error.cause == "interrupted":
        detail = "the connection to the source closed without a complete response"
        return RpcError("source-interrupted", detail)
    if error.cause == "unreachable":
        detail = "the source refused the connection, or cannot be reached"
    else:
        detail = error.public_detail or "the provider's node could not read from the source"
    return RpcError("source-unavailable", detail)


def describe_node_timeout(setting: str, timeout_ms: int) -> str:
    """Explain that a source has exceeded a timeout in `[limits]`, which is not reloadable."""
    return (
        f"the source timed out after {timeout_ms} ms; the provider's operator can raise "
        f"`limits.{setting}` in node.toml, then run `systemctl restart concordat`"
    )


def _describe_timeout(adapter: Adapter) -> str:
    timeout_ms = round(1000 * adapter.timeout_s)
    if isinstance(adapter, AccessLogAdapter):
        return f"reading the access log timed out after {timeout_ms} ms"
    if adapter.media_type == CALL_MEDIA_TYPE:
        return (
            f"the service timed out after {timeout_ms} ms; the provider's operator can raise the "
            "source's `timeout_ms`, then run `systemctl reload concordat`"
        )
    setting = "export_timeout_ms" if adapter.mode == "export" else "source_timeout_ms"
    return describe_node_timeout(setting, timeout_ms)
