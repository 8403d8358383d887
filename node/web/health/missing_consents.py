"""Reports the consents that a node has not recovered yet."""

from collections.abc import Iterator, Sequence

from node.errors import LocalizedText
from node.privacy.consent.fetcher import ConsentSync
from node.web.health.checks import HealthCheck, format_names

_REMEDY = LocalizedText(
    "The node fetches them by itself. Check that the identity providers and all nodes of these "
    "departments are reachable. Have the members replace or remove a node that is lost for good."
)


def check_missing_consents(syncs: Sequence[ConsentSync]) -> Iterator[HealthCheck]:
    """Yield a warning for each department with missing consents or a backlog."""
    for sync in syncs:
        if missing := sync.list_missing():
            parties = {party for consent in missing for party in sync.get_parties(consent)}
            text = LocalizedText(
                "%(who)s lacks %(count)s of its consents; the nodes of %(names)s may have copies",
                who=sync.department,
                count=len(missing),
                names=format_names(sorted(parties)),
            )
            yield HealthCheck("consents", "warning", text, _REMEDY)
        if sync.has_backlog():
            text = LocalizedText(
                "%(who)s has yet to check %(count)s of its consents",
                who=sync.department,
                count=sync.count_unread(),
            )
            yield HealthCheck("consents", "warning", text, _REMEDY)
