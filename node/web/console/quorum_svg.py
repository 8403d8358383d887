"""Draws the seal as SVG: a ring with one arc per voter, which shows who signed a certificate."""

import math
from collections.abc import Sequence

from markupsafe import Markup

CENTRE, RADIUS, GAP_DEGREES = 12, 9.2, 16
"""Geometry of the seal in a 24×24 view box. The gap separates adjacent arcs."""

VOTERS_SHOWN_MAX = 24
"""Maximum number of arcs that fit.

With more voters, the arcs show the proportion that signed.
"""


def draw_seal(signed: Sequence[bool], *, checked: bool = False) -> Markup:
    """Draw one arc per voter, clockwise from the top. Signers have thick arcs.

    Args:
        checked: Whether the browser has verified the signatures, which the server cannot know.
    """
    if len(signed) > VOTERS_SHOWN_MAX:
        signed_arcs = round(VOTERS_SHOWN_MAX * sum(signed) / len(signed))
        signed = [index < signed_arcs for index in range(VOTERS_SHOWN_MAX)]
    gap = min(GAP_DEGREES, 180 / max(1, len(signed)))
    parts = []
    for index, has_signed in enumerate(signed):
        arc_degrees = 360 / len(signed)
        start, end = arc_degrees * (index - 0.5) + gap / 2, arc_degrees * (index + 0.5) - gap / 2
        css_class = "signed" if has_signed else "unsigned"
        arc = f"{RADIUS} {RADIUS} 0 {int(end - start > 180)} 1 {_point(end)}"
        parts.append(f'<path class="{css_class}" d="M{_point(start)}A{arc}"/>')
    css_class, size = ("checked", 3.1) if checked else ("unchecked", 2.6)
    parts.append(f'<circle class="{css_class}" cx="{CENTRE}" cy="{CENTRE}" r="{size}"/>')
    return Markup(f'<svg viewBox="0 0 24 24" aria-hidden="true">{"".join(parts)}</svg>')  # noqa: S704 (numbers only)


def _point(degrees: float) -> str:
    angle = math.radians(degrees - 90)
    return f"{CENTRE + RADIUS * math.cos(angle):.2f} {CENTRE + RADIUS * math.sin(angle):.2f}"
