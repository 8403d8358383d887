"""Click commands and groups whose help is wrapped to the terminal, and never truncated."""

import inspect
from collections.abc import Mapping, Sequence
from typing import Any

import click


class CommandWithLists(click.Command):
    """A command whose help ends with definition lists.

    Attributes:
        lists: The names and their meanings, by heading.
    """

    def __init__(
        self, *arguments: Any, lists: Mapping[str, Mapping[str, str]] | None = None, **options: Any
    ) -> None:
        super().__init__(*arguments, **options)
        self.lists = lists or {}

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the lists, and then the epilog."""
        for heading, meanings in self.lists.items():
            with formatter.section(heading):
                formatter.write_dl(list(meanings.items()), col_max=formatter.width // 2 - 4)
        super().format_epilog(ctx, formatter)


class SectionedGroup(CommandWithLists, click.Group):
    """A group whose help lists its commands in sections, each with its whole summary."""

    def __init__(
        self,
        *arguments: Any,
        sections: Mapping[str, Sequence[str]] | None = None,
        summaries: Mapping[str, str] | None = None,
        **options: Any,
    ) -> None:
        """Create a group.

        Args:
            sections: The names of the commands, by heading. The default is one sorted section.
            summaries: The summaries of commands that are too slow to import for the help. Any other
                command's summary is the first paragraph of its own help.
        """
        super().__init__(*arguments, **options)
        self._sections = sections
        self._summaries = summaries or {}

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the sections, with their summaries aligned."""
        width = max(map(len, self.commands))
        for heading, names in (self._sections or {"Commands": self.list_commands(ctx)}).items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), self._get_summary(name)) for name in names])

    def _get_summary(self, name: str) -> str:
        if name in self._summaries:
            return self._summaries[name]
        return inspect.cleandoc(self.commands[name].help or "").partition("\n\n")[0]
