"""`concordat dataset record-layout`: add the settings by which a file's editions are checked."""

from contextlib import closing
from pathlib import Path

import click

from cli.client import connect, node_options
from cli.dataset_add import OLDER_NODE_REMEDY, fetch_offer, is_older_node, parse_own_dataset_name
from cli.file_options import config_option
from cli.output import CommandError, Output, console, output_options
from cli.steps import show_steps
from contracts.catalogue import SourceField


@click.command("record-layout")
@click.argument("dataset")
@node_options
@config_option
@output_options
def dataset_record_layout(
    dataset: str, url: str, token: str | None, config_path: Path | None, output: Output
) -> None:
    """Record what later editions of a file must match.

    Adds the headings, sheets, widths of codes and other traits of DATASET's current file to its
    source in node.toml, as `dataset add` does. Run it on the node's machine, once you have checked
    that this file is right. It changes no setting that the source already has.

    \b
    concordat dataset record-layout residents
    """
    from cli.file_source import RELOAD_PATH, command_errors, load_node_config  # imports DuckDB
    from cli.subject_fields import fetch_resident_number
    from node.gateway.drafting.config_editor import change_setting, format_source
    from node.gateway.sources.config import load_sources
    from node.gateway.sources.files import FileSource

    client = connect(url, token)
    config = load_node_config(config_path, client)
    name = parse_own_dataset_name(client, dataset)
    offer = fetch_offer(client, name)
    _, patterns = fetch_resident_number(client)
    fields = [
        SourceField(each["name"], each["type"], "resident", patterns)
        if offer["subject_kinds"].get(each["name"]) == "resident"
        else SourceField(each["name"], each["type"])
        for each in offer["fields"]
    ]
    with (
        command_errors(""),
        closing(load_sources(config.sources, config.base, file=config.file)) as sources,
    ):
        source = sources.for_dataset(name)
        if not isinstance(source, FileSource):
            raise CommandError(
                f"{config.file} has no file as the source of {name}", "Only files have a layout."
            )
        with show_steps("reading the file"):
            settings = source.list_unrecorded_settings(fields)
        if settings and is_older_node(client):
            raise CommandError("the node would not know these settings", OLDER_NODE_REMEDY)
        for key, value in settings.items():
            change_setting(config.file, source.name, key, value)
    client.post(RELOAD_PATH)
    text = format_source(source.name, settings) if settings else "nothing was missing"
    output.result({"added": settings}, lambda: console.print(text, markup=False))
