"""The options with which a request for data names its grant."""

from typing import Any

import click


def grant_options(command: Any) -> Any:
    """Add --purpose, --description and --row-filter-digest to a command."""
    command = click.option(
        "--row-filter-digest",
        metavar="DIGEST",
        help="Fail unless the grant's row filter has this digest, which every result states.",
    )(command)
    command = click.option(
        "--description", help="The grant's description, exactly. Selects among grants."
    )(command)
    return click.option(
        "--purpose", help="The purpose, as `grant list` shows it. Selects among grants."
    )(command)


def describe_terms(grant_version: int, row_filter_digest: str) -> str:
    """Say under which terms data was released."""
    return f"grant: version {grant_version}, row filter digest {row_filter_digest}"
