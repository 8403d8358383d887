"""The confirmation step of decisive and destructive actions.

A view validates its form and then calls `require_confirmation`. The first submission ends there,
with a page that states the effect and carries the form in hidden fields. That page posts the form
again, either with `confirmed` to act or with `revise` to return to it. The node stores nothing in
between, so the view validates the second submission like the first.
"""

from hashlib import sha256
from typing import Any

from node.web.console import csrf
from node.web.console.page_context import PageContext, PageResponse

_SHOWN = "shown_effect"


class ConfirmationRequired(Exception):
    """Interrupts a view before it acts. The console responds with `page`."""

    def __init__(self, page: PageResponse) -> None:
        super().__init__(page.template)
        self.page = page


def require_confirmation(
    ctx: PageContext, template: str, *, affects: object = None, **context: Any
) -> None:
    """Return only if the user has confirmed the submitted form.

    Args:
        template: Extends `confirm.html` and describes the effect, using `context`.
        affects: What the action reaches, if others can change that while the page is open. Its
            `repr` must be the same when the user confirms, or the page is shown again.

    Raises:
        ConfirmationRequired: The user has not confirmed yet.
    """
    shown = {} if affects is None else {_SHOWN: sha256(repr(affects).encode()).hexdigest()}
    is_stale = any(ctx.form.get(name) != digest for name, digest in shown.items())
    if "confirmed" in ctx.form and not is_stale:
        return
    dropped = (csrf.FIELD, "confirmed", _SHOWN)
    fields = [item for item in ctx.form.multi_items() if item[0] not in dropped]
    url = ctx.request.url
    raise ConfirmationRequired(
        ctx.render(
            template,
            action_url=url.path + (f"?{url.query}" if url.query else ""),
            hidden_fields=[*fields, *shown.items()],
            is_stale="confirmed" in ctx.form,
            **context,
        )
    )
