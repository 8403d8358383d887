"""Questions that a command asks unless an option has answered them."""

import shlex
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import click

from cli.output import CommandError, collapse_whitespace, error_console
from common.bidi import escape_for_terminal


@dataclass(frozen=True, slots=True)
class Prompter:
    """Asks on standard error, or takes the defaults if the user passed --yes."""

    takes_defaults: bool

    def ask(
        self,
        question: str,
        option: str,
        *,
        default: str | None = None,
        choices: Sequence[str] | None = None,
    ) -> str:
        """Return the answer to a question, which `option` could have given.

        Raises:
            CommandError: The user passed --yes, but there is no default.
            click.Abort: The user cancelled, or the input ended.
        """
        if self.takes_defaults:
            if default is None:
                values = f" with one of: {shlex.join(choices)}" if choices else ""
                raise CommandError(f"unanswered: {question}", f"Pass {option}{values}")
            return default
        answer = click.prompt(
            escape_for_terminal(question),
            default=default,
            show_default=bool(default),
            type=None if choices is None else click.Choice(choices),
            err=True,
        )
        return str(answer).strip()

    def choose(self, question: str, option: str, choices: Mapping[str, str]) -> str:
        """List the choices with their explanations, and ask for one. There is no default."""
        for value, explanation in choices.items():
            error_console.print(collapse_whitespace(f"{value}  ({explanation})"))
        return self.ask(question, option, choices=list(choices))

    def decide(self, question: str, *, yes: str, no: str) -> bool:
        """Ask for yes or no, without a default. Raises the same errors as `ask`.

        Args:
            yes, no: The options that give each answer.
        """
        if self.takes_defaults:
            raise CommandError(f"unanswered: {question}", f"If so, pass {yes}. If not, pass {no}.")
        return click.confirm(escape_for_terminal(question), default=None, err=True)

    def confirm(self, question: str, *, default: bool = True) -> bool:
        """Ask for yes or no."""
        return self.takes_defaults or click.confirm(question, default=default, err=True)


def confirm_on_terminal(question: str) -> None:
    """Ask before signing what was just printed, unless a script runs the command. Raises Abort."""
    if sys.stdin.isatty() and sys.stdout.isatty():
        click.confirm(question, abort=True, err=True)
