"""Reads a page's forms as a browser would submit them."""

from typing import Any

import httpx2
from lxml import html


def read_form(page: httpx2.Response, decision: str = "") -> dict[str, Any]:
    """Return the values of the page's only form, or of the one that offers `decision`."""
    condition = f"[.//input[@name='decision'][@value='{decision}']]" if decision else ""
    [form] = html.fromstring(page.text).xpath(f"//main//form[@method='post']{condition}")
    values: dict[str, Any] = {}
    for name, value in form.form_values():
        values.setdefault(name, []).append(value)
    return values | ({"decision": decision} if decision else {})
