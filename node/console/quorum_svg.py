"""Drawings that several pages share: the seal, a ring with an arc for each voter."""

import math
from collections.abc import Sequence

from markupsafe import Markup

CENTRE, RADIUS, GAP_DEGREES = 12, 9.2, 16
"""Measures of the seal, in a square of 24 units. The gap is between two arcs."""

VOTERS_SHOWN_MAX = 24
"""Beyond so many voters the arcs would touch, and the seal becomes one arc of the signed share."""


def seal(signed: Sequence[bool], *, checked: bool = False) -> Markup:
    """Draw a seal: an arc for each voter, clockwise from the top. Thick arcs have signed.

    checked: whether this browser has checked the signatures. A server cannot know that.
    """
    if len(signed) > VOTERS_SHOWN_MAX:
        thick = round(VOTERS_SHOWN_MAX * sum(signed) / len(signed))
        signed = [place < thick for place in range(VOTERS_SHOWN_MAX)]
    gap = min(GAP_DEGREES, 180 / max(1, len(signed)))
    parts = []
    for place, has_signed in enumerate(signed):
        each = 360 / len(signed)
        start, end = each * (place - 0.5) + gap / 2, each * (place + 0.5) - gap / 2
        kind = "signed" if has_signed else "unsigned"
        arc = f"{RADIUS} {RADIUS} 0 {int(end - start > 180)} 1 {_point(end)}"
        parts.append(f'<path class="{kind}" d="M{_point(start)}A{arc}"/>')
    kind, size = ("checked", 3.1) if checked else ("unchecked", 2.6)
    parts.append(f'<circle class="{kind}" cx="{CENTRE}" cy="{CENTRE}" r="{size}"/>')
    return Markup(f'<svg viewBox="0 0 24 24" aria-hidden="true">{"".join(parts)}</svg>')  # noqa: S704 (numbers only)


def _point(degrees: float) -> str:
    angle = math.radians(degrees - 90)
    return f"{CENTRE + RADIUS * math.cos(angle):.2f} {CENTRE + RADIUS * math.sin(angle):.2f}"
