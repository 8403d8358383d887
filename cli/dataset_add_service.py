"""`concordat dataset add-service`: publish a service from its OpenAPI or WSDL file."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import click

from cli.client import connect, node_options
from cli.dataset_add import (
    offer_options,
    publish_offer,
)
from cli.file_options import source_options
from cli.output import Output, output_options
from cli.prompts import Prompter
from common.click_types import ExistingFile

service_spelling_option = click.option(
    "--spelling",
    metavar="TEMPLATE",
    help="How the service writes resident numbers, such as '###.###.###-##'. '' removes a "
    "published spelling.",
)


def _pattern_option(name: str, text: str) -> Callable[..., Any]:
    return click.option(name, multiple=True, metavar="PATTERN", help=f"{text}; repeatable.")


@click.command("add-service")
@click.argument("file")
@node_options
@source_options
@click.option("--service-url", help="The service's base URL, or its SOAP endpoint.")
@click.option(
    "--identifier",
    multiple=True,
    metavar="NAME",
    help="The whole name of a parameter, member or element that holds a person's id, or "
    "PARENT.NAME; repeatable. Without it, only counts of the calls are recorded.",
)
@click.option(
    "--subject-kind",
    type=click.Choice(["resident", "local"]),
    help="Whether the service identifies persons by the number with which they sign in "
    "(resident) or by another (local). Cannot be changed.",
)
@service_spelling_option
@_pattern_option("--operation", "Publish only these operations")
@_pattern_option("--omit", "Leave out these operations")
@_pattern_option("--read", "These operations change nothing, like GET and HEAD")
@_pattern_option("--close", "These operations refuse undeclared parameters and bodies")
@click.option(
    "--save-review",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Only write the proposal to this new file, for editing.",
)
@click.option("--review", type=ExistingFile, help="Use this edited proposal.")
@click.option("--xroad-id", default="", help="INSTANCE/CLASS/MEMBER/SUBSYSTEM, /SERVICE for REST.")
@click.option(
    "--delivery",
    type=click.Choice(["nodes", "external"]),
    help="Who carries the calls: the nodes (default), or your own gateway. Cannot be changed.",
)
@offer_options
@output_options
def dataset_add_service(
    file: str, url: str, token: str | None, yes: bool, output: Output, **options: Any
) -> None:
    """Publish a REST or SOAP service.

    FILE is its description in OpenAPI, Swagger or WSDL. Run it on the node's machine, as root or
    the node's user, with a steward's token. It lists the operations, whether they read or write,
    and where persons appear, and lets you correct that. Then it adds the source to node.toml,
    reloads the node's sources and publishes the service. The file must stay where it is, because
    the node derives from it what other members get: a file without omitted operations, hosts,
    credentials and, for a service about people, examples.

    Each operation is granted whole. To withhold fields, rely on consent or limit the number of
    persons, publish the API as an HTTP table instead (docs/guides/services.md).

    FILE may be a URL, and may refer to other files in its folder or on its server. The node then
    uses a merged copy, which is saved beside node.toml.

    For a service that is already published, it publishes the newer file and keeps the earlier
    corrections. New operations are added only if you select them.

    A PATTERN matches an operation's name, its name in the file, or 'METHOD /path'; * is any text.

    \b
    concordat dataset add-service persons.yaml \\
        --service-url https://persons.internal/api
    concordat dataset add-service persons.yaml --save-review review.toml
    concordat dataset add-service 'https://persons.internal/soap?wsdl'
    """
    from cli import file_source, service_source  # imports DuckDB

    client, prompter = connect(url, token), Prompter(yes)
    with output.previewing():
        bundle = service_source.read_description(file)
    name = file_source.choose_name(bundle.title, options["name"], prompter)
    published = service_source.find_published(client, name)
    proposal = service_source.propose_from_bundle(
        bundle,
        published and client.get(f"/v1/datasets/{published['publisher']}/{name}/description"),
        identifiers=options["identifier"],
        subject_kind=options["subject_kind"],
        operations=options["operation"],
        xroad_id=options["xroad_id"],
        spelling=options["spelling"],
    )
    reviews = service_source.load_reviews(proposal, options)
    if path := options["save_review"]:
        service_source.save_reviews(proposal, reviews, path)
        output.result({"review": path}, lambda: service_source.print_reviews(proposal, reviews))
        output.note(f"next: edit {path}, then pass it with --review instead of --save-review")
        return
    config_path = options["config_path"]
    if bundle.file is not None:
        config_path, served = file_source.become_node_owner(config_path, bundle.file)
        bundle = replace(bundle, file=served)
    config = file_source.load_node_config(config_path, client)
    with output.previewing():
        offer = service_source.confirm_reviews(proposal, reviews, prompter)
    # A name that comes from a title must not replace the service of another server.
    found_url = None if published and options["name"] else bundle.find_service_url(proposal.url)
    plan = service_source.plan_service_source(
        bundle,
        config,
        name,
        url=options["service_url"] or found_url,
        suggested_url=proposal.url,
        prompter=prompter,
    )
    service_source.complete_offer(client, offer, published, options, prompter)
    service_source.bind_derived_file(offer, bundle)
    offer["name"] = name
    publish_offer(client, plan, offer, prompter, output, is_change=bool(published))
    if plan.configured is None and offer["delivery"] == "nodes":
        output.note("if the service needs credentials, add them to its source and reload the node")
