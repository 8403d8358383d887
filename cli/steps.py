"""Shows the current step of a long task whose total is unknown."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext

from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from cli.output import error_console
from common.bidi import escape_for_terminal


@contextmanager
def show_steps(first: str) -> Iterator[Callable[[str], None]]:
    """Show a step and the elapsed time on standard error, if that is a terminal, and erase it.

    Nothing may be asked or printed on standard output inside the context.

    Yields:
        A function that takes the description of the next step.
    """
    line = Progress(
        SpinnerColumn("line"),
        TextColumn("{task.description}", markup=False),
        TimeElapsedColumn(),
        console=error_console,
        refresh_per_second=4,
        transient=True,
        redirect_stdout=False,
    )
    task = line.add_task(escape_for_terminal(first), total=None)
    with line if error_console.is_interactive else nullcontext():
        yield lambda step: line.update(task, description=escape_for_terminal(step))
