"""Pages for people in the browser: `/console` for the department, and some pages for everybody.

The pages call the same functions as the routes of `node.http`, and have no rule of their own. To
add a page, write a module with a function and a `WebPage`, and name the module in `pages.py`:

    def _readers(visit: Visit) -> Shown:
        grants = list_grants(visit.service, visit.token, ...)      # the function of the route
        return visit.show("readers.html", grants=grants.items)

    _WHO = ("steward", "auditor")
    PAGES = (WebPage("/console/readers", _readers, roles=_WHO, menu=N_("Readers")),)

and `templates/readers.html`:

    {% extends "base.html" %}
    {% block title %}{{ _("Readers") }}{% endblock %}
    {% block content %}<div class="head"><h1>…</h1></div> <section class="part">…{% endblock %}

A plain function runs in a thread and may read the store. A coroutine runs on the event loop, as
pages that write need it. Raise `Problem` for every error: the frame shows it with its remedy.
A form posts to its page's own address and holds `{{ csrf_field }}`. `visit.sent` is then true, and
`visit.typed` has its fields. End such a request with `visit.go(address)`. Fill the form from
`typed`, so that nothing typed is lost when the page is shown again.

Each address has to fit `CONSOLE_PATHS` of `node/http/admission.py`.

In templates: `_("…")`, `{% trans %}`, `department(name)`, `seal(certificate)`, and the filters
`date`, `moment`, `ago`, `number`. Texts are English; `make words` collects them for translation in
`locale/zh_Hans.po`. Styles are in `static/style.css`. Scripts are modules in `static/`, which a
page names in its block `head`: `<script type="module" src="{{ static("name.js") }}"></script>`.

`{{ proven(…) }}` puts a seal beside a fact that the ledger proves (`templates/seal.html`).

Modules: `frame` addresses, errors, headers · `visit` a request of a person · `words` languages ·
`drawing` seals · `signin` sessions · `pages` the list of all pages.
"""
