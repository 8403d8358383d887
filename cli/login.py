"""`concordat login`, `logout` and `context`: save, delete and select contexts."""

import os
import sys
from pathlib import Path

import click

from audit.file_limits import VOTER_CHAIN_FILE
from audit.proofs.trust import TrustRoot
from cli import contexts
from cli.client import CaOption, connect, describe_identity, find_ca
from cli.output import CommandError, Output, console, error_console, output_options, print_summary
from cli.proof_files import GenesisOption, VotersOption, read_genesis
from cli.trust_anchor import save_voter_chain
from common.click_help import SectionedGroup
from common.text_files import read_standard_input, read_text_file
from common.tokens import read_token
from ledger.genesis import parse_genesis_file


@click.command()
@click.argument("url", type=contexts.normalize_url)
@click.option("--name", help="The context's name. Default: DEPARTMENT-ROLE.")
@click.option("--token", help="The token, or @FILE, instead of the prompt.")
@CaOption
@GenesisOption
@VotersOption
@output_options
def login(
    url: str,
    name: str | None,
    token: str | None,
    genesis_path: Path | None,
    voters_path: Path | None,
    output: Output,
) -> None:
    """Save a node's URL and a token as the current context.

    Prompts for the token, or reads it from standard input. The context keeps copies of the files in
    --ca and --genesis, also when you log in again. The genesis is never taken from the node,
    because an audit must not depend on the node that it checks.

    --voters sets your trust anchor for that ledger. Every command that verifies the ledger uses
    it, in any context and also after you log out.

    \b
    concordat login https://housing.example:8400 --genesis genesis.json
    """
    if not url.startswith(("http://", "https://")):
        raise click.UsageError("URL must start with https:// or http://")
    token = read_token(_prompt_for_token() if token is None else token)
    client = connect(url, token)
    identity = client.get("/v1/whoami")
    chosen_name = name or contexts.get_requested_name()
    name = chosen_name or f"{identity['department']}-{identity['role']}"
    genesis = None
    if name in contexts.list_names():
        previous = contexts.load(name)
        if previous.url != url and not chosen_name:
            remedy = f"Choose another name with --name, or replace it with --name {name}."
            raise CommandError(f"the context {name} is for {previous.url}", remedy)
        genesis = previous.genesis
    if genesis_path is not None:
        genesis = read_genesis(genesis_path).to_json().decode()
    saved = contexts.SavedContext(url, token, describe_identity(identity), find_ca(url), genesis)
    fingerprint = _check_genesis(name, saved, identity["ledger_id"])
    summary = {"context": name, "genesis": fingerprint or "none; to audit, log in with --genesis"}
    if voters_path is not None:
        if genesis is None:
            raise click.UsageError("--voters needs --genesis")
        chain = read_text_file(voters_path, VOTER_CHAIN_FILE)
        summary["anchor"] = save_voter_chain(parse_genesis_file(genesis.encode()), chain, client)
    contexts.save(name, saved)
    _switch_to(name)
    output.result(
        identity | {"context": name, "url": url, "fingerprint": fingerprint},
        lambda: print_summary(f"logged in to {url} as {saved.identity}", summary),
    )


def _prompt_for_token() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("Token", hide_input=True, err=True)).strip()
    if token := read_standard_input().strip():
        return token
    raise CommandError("no token was given", "Pass --token, or send the token to standard input.")


def _check_genesis(name: str, saved: contexts.SavedContext, ledger_id: str) -> str | None:
    """Verify the genesis, and return its fingerprint."""
    if saved.genesis is None:
        return None
    genesis = parse_genesis_file(saved.genesis.encode())
    if genesis.ledger_id.hex() != ledger_id:
        raise CommandError(
            f"{saved.url} serves another ledger than that of the genesis {genesis.fingerprint}",
            f"Check the URL. If the ledger was replaced, run `concordat logout {name}`, confirm "
            "the new fingerprint by telephone, and pass the new file with --genesis.",
        )
    TrustRoot(genesis)
    return genesis.fingerprint


def _switch_to(name: str) -> None:
    contexts.set_current(name)
    for variable in ("CONCORDAT_URL", "CONCORDAT_TOKEN"):
        if os.environ.get(variable):
            error_console.print(f"warning: {variable} overrides the context until you unset it")


@click.command()
@click.argument("name", required=False)
@output_options
def logout(name: str | None, output: Output) -> None:
    """Delete a context, by default the current one."""
    name = name or contexts.get_requested_name() or contexts.read_current_name()
    if name is None:
        raise click.UsageError("there is no current context: specify NAME")
    contexts.remove(name)
    message = f"deleted {name}. To revoke its token as well, use `concordat-node token revoke`"
    output.result({"context": name}, lambda: console.print(message))


@click.group(cls=SectionedGroup, invoke_without_command=True)
@output_options
def context(output: Output) -> None:
    """List the saved contexts, or switch to another."""
    if click.get_current_context().invoked_subcommand is not None:
        return
    rows, current = [], contexts.read_current_name()
    for name in contexts.list_names():
        saved = contexts.load(name)
        rows.append((name, name == current, saved.url, saved.identity))
    output.rows("contexts", ("name", "current", "url", "identity"), rows)


@context.command()
@click.argument("name")
@output_options
def use(name: str, output: Output) -> None:
    """Make NAME the current context."""
    saved = contexts.load(name)
    _switch_to(name)
    message = f"switched to {name}: {saved.identity} at {saved.url}"
    output.result({"context": name, "url": saved.url}, lambda: console.print(message))
