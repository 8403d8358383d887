"""`concordat dataset add-service`: publish a service from its OpenAPI or WSDL file."""

from pathlib import Path
from typing import Any

import click

from cli.client import connect, node_options
from cli.dataset_add import OFFER_TERMS, ask_class, fill_common_terms, offer_options, publish_offer
from cli.file_options import source_options
from cli.output import Output, output_options
from cli.prompts import Prompter
from common.click_types import ExistingFile


@click.command("add-service")
@click.argument("file", type=ExistingFile)
@node_options
@source_options
@click.option("--service-url", help="The service's base URL, or its SOAP endpoint.")
@click.option(
    "--identifier", multiple=True, help="A name that the service gives to persons' ids; repeatable."
)
@click.option("--operation", multiple=True, help="Publish only this operation; repeatable.")
@click.option("--omit", multiple=True, help="Leave out this operation; repeatable.")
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
    file: Path, url: str, token: str | None, yes: bool, output: Output, **options: Any
) -> None:
    """Publish the REST or SOAP service that the OpenAPI 3 or WSDL 1.1 file FILE describes.

    Run it on the node's machine, as a user who may edit node.toml, with a steward's token. It lists
    the operations, whether they read or write, and where persons appear, and lets you correct
    that. Then it adds the source to node.toml, reloads the node's sources and publishes the
    service. The file must stay where it is, because the node serves it.

    For a service that is already published, it publishes the newer file and keeps the earlier
    corrections. New operations are added only if you select them.

    \b
    concordat dataset add-service persons.yaml --service-url https://persons.internal/api
    concordat dataset add-service persons.yaml --save-review review.toml
    """
    from cli import file_source, service_source  # imports DuckDB

    client, prompter = connect(url, token), Prompter(yes)
    name = file_source.choose_name(file, options["name"], prompter)
    department = client.get("/v1/status")["department"]
    datasets = client.pages("/v1/datasets", publisher=department)
    current = next((each for each in datasets if each["name"] == name), None)
    proposal = service_source.propose_from_file(
        file,
        current and client.get(f"/v1/datasets/{department}/{name}/description"),
        identifiers=options["identifier"],
        operations=options["operation"],
        xroad_id=options["xroad_id"],
    )
    reviews = service_source.load_reviews(
        proposal, options["review"], included=options["operation"], omitted=options["omit"]
    )
    if path := options["save_review"]:
        service_source.save_reviews(proposal, reviews, path)
        output.result({"review": path}, lambda: service_source.print_reviews(proposal, reviews))
        output.note(f"next: edit {path}, then pass it with --review instead of --save-review")
        return
    config = file_source.load_node_config(options["config_path"], client)
    with output.previewing():
        offer = {"name": name} | service_source.confirm_reviews(proposal, reviews, prompter)
    plan = service_source.plan_service_source(
        file,
        config,
        name,
        url=options["service_url"],
        suggested_url=proposal.url,
        prompter=prompter,
    )
    fill_common_terms(offer, options, prompter)
    if current is None:
        offer |= {key: ask_class(key, options, prompter) for key in ("classification", "sharing")}
        offer["delivery"] = options["delivery"] or "nodes"
    else:
        offer |= {key: options.get(key) or current[key] for key in OFFER_TERMS}
    offer["normalization"] = list(options["normalize"]) or offer["normalization"]
    operations = [each["name"] for each in offer["service"]["operations"]]
    contents = {"Operations": operations, "Delivery": [offer["delivery"]]}
    publish_offer(client, plan, offer, contents, prompter, output, change=bool(current))
    if plan.configured is None and offer["delivery"] == "nodes":
        output.note("if the service needs credentials, add them to its source and reload the node")
