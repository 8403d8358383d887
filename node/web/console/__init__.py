"""The server-rendered web UI: `/console` for officials, and the public `/verify` and `/my-data`.

Views call the same `node.web.handlers` as the API routes, and enforce no rules of their own.
Start with `app` (routing, error handling, security headers) and `page_context` (what a view gets).

To add a page, write a view module and list its `PAGES` in `views/__init__.py`:

    def _show_voters(ctx: PageContext) -> PageResponse:
        consortium = get_consortium(ctx.department)  # from node.web.handlers.consortium
        return ctx.render("voters.html", voters=consortium.voters)

    PAGES = (WebPage("/console/voters", _show_voters, roles=("steward",)),)

Give it a tab in `navigation.SECTIONS`, and add `templates/voters.html`:

    {% extends "base.html" %}
    {% block title %}{{ _("Voters") }}{% endblock %}
    {% block content %}<div class="head"><h1>…</h1></div> <section class="part">…{% endblock %}

The `h1` is a short title, followed by status tags (`tag` in `macros.html`).

The path must match `CONSOLE_PATHS` in `node/web/http/admission.py`. A synchronous view runs in a
worker thread and may read the store. An async view runs on the event loop, which writing to the
ledger requires. Raise `Problem` for any error; it is rendered with its remedy.

A form posts to its page's own URL and includes `{{ csrf_field }}`. The view then finds
`ctx.submitted` set and the fields in `ctx.form`, and returns `ctx.redirect(url)` on success. Fill
the inputs from `form`, so that no input is lost when the page is shown again.

A data table is a `tables.Table`, which the macros in `table_macros.html` show and offer as CSV.
Filters go inside `filter_panel` (`macros.html`), which moves them below the content on a phone.

Templates can use `_("…")`, `{% trans %}`, `department(name)` and the filters that `app` registers,
such as `date`, `datetime`, `ago` and `number`. An undefined name is an error. `{{ proof_seal(…) }}`
puts a seal beside facts that the browser verifies (see `seals`). Source texts are English;
`make messages` extracts them to `common/locale`. Styles are in `static/style.css`. Scripts are ES
modules in `static/`, which a page loads in its `head` block:
`<script type="module" src="{{ static("name.js") }}"></script>`.
"""
