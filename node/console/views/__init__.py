"""The console's views. `PAGES` lists all routes, in navigation order."""

from node.console import login
from node.console.page_context import WebPage
from node.console.views import (
    access_log,
    catalogue,
    city,
    consortium,
    dataset_usage,
    exchange,
    form_check,
    grant_request,
    inbox,
    my_data,
    node_health,
    oversight,
    publish_dataset,
    redirects,
    service_levels,
    verify,
)

PAGES: tuple[WebPage, ...] = (
    *inbox.PAGES,
    *grant_request.PAGES,
    *catalogue.PAGES,
    *publish_dataset.PAGES,
    *access_log.PAGES,
    *oversight.PAGES,
    *node_health.PAGES,
    *city.PAGES,
    *service_levels.PAGES,
    *dataset_usage.PAGES,
    *exchange.PAGES,
    *form_check.PAGES,
    *consortium.PAGES,
    *verify.PAGES,
    *my_data.PAGES,
    *redirects.PAGES,
    *login.PAGES,
)
