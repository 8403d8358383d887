"""The `--mirror` option, and the statement of how far a mirror is verified."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from audit.mirror import Mirror, MirrorStatus
from audit.mirror.reader import confirm_mirror
from audit.sources.mirror_source import DEFAULT_MIRROR, MIRROR_VARIABLE
from audit.verify.trusted_checkpoint import TrustedCheckpointStore
from cli.output import progress_bar
from ledger.timestamps import format_time

mirror_option = click.option(
    "--mirror",
    "mirror_path",
    type=click.Path(path_type=Path, file_okay=False),
    default=DEFAULT_MIRROR,
    envvar=MIRROR_VARIABLE,
    show_default=True,
    show_envvar=True,
    help="Directory of the mirror that `concordat audit sync` maintains.",
)


@contextmanager
def open_mirror(path: Path) -> Iterator[Mirror]:
    """Open a mirror that the saved trust anchor confirms, and show the progress of catching up."""
    with (
        progress_bar("Reading the mirror") as update,
        Mirror.open(path, lambda phase, done, total: update(done, total, phase)) as mirror,
    ):
        anchor = TrustedCheckpointStore().load_anchor(mirror.status.ledger_id)
        confirm_mirror(path, mirror.status, anchor)
        yield mirror


def describe_status(status: MirrorStatus) -> str:
    """Return "Verified up to block N, TIME", with a warning if exchanges are missing."""
    text = f"Verified up to block {status.height}, {format_time(status.time_ms)}"
    if status.missing_attachments:
        text += (
            f". Incomplete: the source withheld the exchanges in {status.missing_attachments} "
            "records; sync from another node to fetch them"
        )
    return text


def status_json(status: MirrorStatus) -> dict[str, Any]:
    """Return the member `verified` of a command's JSON output."""
    return {
        "ledger_id": status.ledger_id.hex(),
        "height": status.height,
        "time_ms": status.time_ms,
        "tree_size": status.tree_size,
        "root": status.root.hex(),
        "signers": list(status.signers),
        "missing_attachments": status.missing_attachments,
    }
