"""`sanitize_title`: untrusted titles in emails."""

import pytest

from node.web.console.notifications import TITLE_MAX, sanitize_title


@pytest.mark.parametrize(
    ("title", "line"),
    [
        ("Residents 2024/25, v1.2", "Residents 2024/25, v1.2"),
        ("居民登记", "居民登记"),
        ("a\r\nBcc: spy@evil.example", "a Bcc: spy@ evil. example"),
        ("pay at https://evil.example/now", "pay at https evil. example/ now"),
        ("pay at evil。example or 192.0.2.7/now", "pay at evil。 example or 192. 0. 2.7/ now"),
        ("\u202egnp.exe\x00", "gnp. exe"),
        ("x" * 100_000, "x" * (TITLE_MAX - 1) + "…"),
    ],
)
def test_title_is_reduced_to_one_short_line_without_links(title: str, line: str) -> None:
    assert sanitize_title(title) == line
