"""The sharing graph as an SVG picture.

It is a heatmap because, unlike a diagram with hundreds of crossing arrows, that still fits on one
page.
"""

from audit.analysis.lineage import Lineage
from common.charts import Cell, render_heatmap
from contracts.vocabularies import term_title

DATASETS_MAX = 60
"""Maximum number of dataset rows. With more datasets, there is one row per provider instead."""

_LEGEND = (
    "Numbers are exchanges, as their providers state them. Darker cells have more.",
    "White: granted, but never used. Grey: no grant is active. Visits to My data are omitted.",
)


def render_sharing_graph(lineage: Lineage, *, title: str, note: str) -> bytes:
    """Render all grants as an SVG file, except those through which residents use My data.

    Args:
        note: A subtitle, such as the ledger and height.
    """
    grants = {key: grant for key, grant in lineage.grants.items() if not grant["my_data"]}
    datasets = {grant["dataset"] for grant in grants.values()}
    row_key = "dataset" if len(datasets) <= DATASETS_MAX else "provider"
    pairs: dict[tuple[str, str], list[str]] = {}
    for grant_id, grant in grants.items():
        pairs.setdefault((grant[row_key], grant["consumer"]), []).append(grant_id)
    cells = {}
    for (row, consumer), ids in pairs.items():
        active = sum(map(lineage.is_active, ids))
        exchanges = sum(grants[grant_id]["exchanges"] for grant_id in ids)
        terms = {grants[grant_id]["purpose"] for grant_id in ids}
        purposes = ", ".join(sorted(map(term_title, terms)))
        counts = f"{len(ids)} grants, {active} in force, {exchanges} exchanges"
        tooltip = f"{row} to {consumer}: {counts}, for {purposes}"
        cells[row, consumer] = Cell(exchanges, tooltip, is_active=active > 0)
    corner = f"{row_key} ↓ consumer →"
    svg = render_heatmap(cells, corner=corner, total="total", heading=(title, note, *_LEGEND))
    return svg.encode()
