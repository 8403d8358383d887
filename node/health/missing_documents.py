"""Reports the consents and requests that a node has not recovered yet."""

from collections.abc import Iterator, Sequence
from typing import Any

from node.errors import LocalizedText
from node.health.checks import HealthCheck, format_names
from node.privacy.document_sync import DocumentSync

_KINDS = {"consent": LocalizedText("consents"), "request": LocalizedText("data subjects' requests")}

_REMEDY = LocalizedText(
    "The node fetches them by itself. Check that the identity providers and all nodes of these "
    "departments are reachable. Have the members replace or remove a node that is lost for good."
)


def check_missing_documents(syncs: Sequence[DocumentSync[Any]]) -> Iterator[HealthCheck]:
    """Yield a warning for each department and kind with missing documents or a backlog."""
    for sync in syncs:
        if missing := sync.list_missing():
            parties = {party for item in missing for party in item.parties}
            text = LocalizedText(
                "%(who)s lacks %(count)s of its %(kind)s; the nodes of %(names)s may have copies",
                who=sync.department,
                count=len(missing),
                kind=_KINDS[sync.kind],
                names=format_names(sorted(parties)),
            )
            yield HealthCheck("documents", "warning", text, _REMEDY)
        if sync.has_backlog():
            text = LocalizedText(
                "%(who)s has yet to check %(count)s of its %(kind)s",
                who=sync.department,
                count=sync.count_unread(),
                kind=_KINDS[sync.kind],
            )
            yield HealthCheck("documents", "warning", text, _REMEDY)
