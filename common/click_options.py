"""The options that all commands of both programs have."""

from collections.abc import Sequence
from itertools import pairwise, takewhile
from typing import Any

import click

CONTEXT_SETTINGS: dict[str, Any] = {"help_option_names": ["-h", "--help"]}

JsonOption = click.option("--json", is_flag=True, expose_value=False, help="Same as --format json.")


def asks_for_json(arguments: Sequence[str]) -> bool:
    """Detect the format before parsing, because a usage error can come before the option."""
    words = [word.lower() for word in takewhile("--".__ne__, arguments)]
    return "--json" in words or "--format=json" in words or ("--format", "json") in pairwise(words)
