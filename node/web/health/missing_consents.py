"""Reports the consents that a node has not recovered yet."""

from collections.abc import Iterator, Sequence

from node.errors import LocalizedText
from node.privacy.consent.fetcher import ConsentFetcher
from node.web.health.checks import HealthCheck, format_names

_REMEDY = LocalizedText(
    "The node fetches them by itself. Check that the identity providers and all nodes of these "
    "departments are reachable. Have the members replace or remove a node that is lost for good."
)


def check_missing_consents(fetchers: Sequence[ConsentFetcher]) -> Iterator[HealthCheck]:
    """Yield a warning for each department with missing consents or a backlog."""
    for fetcher in fetchers:
        if missing := fetcher.list_missing():
            parties = {party for consent in missing for party in fetcher.get_parties(consent)}
            text = LocalizedText(
                "%(who)s lacks %(count)s of its consents; the nodes of %(names)s may have copies",
                who=fetcher.department,
                count=len(missing),
                names=format_names(sorted(parties)),
            )
            yield HealthCheck("consents", "warning", text, _REMEDY)
        if fetcher.has_backlog():
            text = LocalizedText(
                "%(who)s has yet to check %(count)s of its consents",
                who=fetcher.department,
                count=fetcher.count_unread(),
            )
            yield HealthCheck("consents", "warning", text, _REMEDY)
