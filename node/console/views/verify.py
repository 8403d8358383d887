"""`/verify`: a public page that verifies a proof file in the browser, without uploading it.

The page fetches the genesis file and the voter chain, and `client/browser/verify.js` does the
verification. `/verify/offline` is the same page as a single file that works from disk. Its Content
Security Policy forbids all network access.
"""

import base64
from functools import cache
from hashlib import sha256
from pathlib import Path

from markupsafe import Markup

from audit.proofs.build import Unprovable
from contracts.consortium import get_active_departments, get_active_nodes, get_member, get_node
from contracts.vocabularies import get_current_terms
from node.console.i18n import N_
from node.console.page_context import PUBLIC, PageContext, PageResponse, WebPage
from node.http.pagination import open_snapshot
from node.http.problems import Problem
from node.http.routes.tlog import require_certificate
from node.runtime.prover import prover_of
from node.tasks.department import Department

STATIC_DIR = Path(__file__).parent.parent / "static"

MODULES = ("verify.js", "vrf.js", "uses.js", "ring.js", "verify-page.js")
"""The page's scripts, in dependency order."""

REASONS = {
    "truncated": N_("It ends too early."),
    "non-canonical-number": N_("A number is spelled in a second way."),
    "unsupported-value": N_("It has a value that no ledger has."),
    "too-long": N_("It is longer than it should be."),
    "wrong-fields": N_("It has other fields than it should have."),
    "invalid-number": N_("A number of it is none."),
    "invalid-id": N_("An id of it is none."),
    "damaged": N_("It is damaged."),
    "wrong-format": N_("It is no {wanted}, or it is newer."),
    "wrong-members": N_("It has other members."),
    "unsupported-statement": N_("Only proofs of records, receipts and grants are checked here."),
    "non-canonical-json": N_("It is not spelled as it has to be."),
    "invalid-path": N_("A path is damaged."),
    "index-out-of-range": N_("A place is beyond its tree."),
    "path-too-long": N_("A path is too long."),
    "not-in-ledger": N_("It does not stand in the ledger that the voters signed."),
    "unknown-id": N_("The ledger has nothing of this id."),
    "not-in-state": N_("It does not stand in the state that the voters signed."),
    "unsupported-version": N_("It is newer than this check."),
    "invalid-genesis": N_("It is no genesis file, or too few departments signed it."),
    "missing-founder-signature": N_("{department} did not sign the genesis."),
    "unknown-genesis-signer": N_("Others than the founders signed the genesis."),
    "foreign-voter-chain": N_("The voter chain is another ledger's."),
    "unordered-voter-chain": N_("The voter chain is out of order."),
    "wrong-block": N_("Its block is another one than the voters signed."),
    "unknown-signer": N_("Others signed than may."),
    "too-few-signers": N_("Only {count} of {all} voters signed. Have the voters changed since?"),
    "invalid-voter-signature": N_("A voter's signature is false."),
    "invalid-record-signature": N_("Its author did not sign the record."),
    "no-receipts": N_("Its record holds no receipts."),
    "not-a-receipt": N_("It is no receipt."),
    "unsupported-browser": N_(
        "This browser cannot check signatures here. Use HTTPS, or a newer browser."
    ),
    "wrong-ledger": N_("It is about another ledger."),
    "not-an-access-log": N_("It is no list of uses."),
    "missing-provider": N_("It does not name all offices."),
    "missing-use": N_("It lacks a use."),
    "unindexed-use": N_("It has a use that no office has in its index."),
    "stale-index": N_("An office shows an old index."),
    "wrong-subject": N_("An office looked for another person."),
}
"""Messages by the error codes of `verify.js`, for translation. `{name}` is a placeholder."""

KINDS = {
    "consortium.ballot": N_("a vote"),
    "consortium.propose": N_("a proposal"),
    "consortium.withdraw": N_("the end of its proposal"),
    "dataset.change": N_("a change of a dataset"),
    "dataset.publish": N_("a new dataset"),
    "dataset.withdraw": N_("the end of a dataset"),
    "document.publish": N_("a document"),
    "emergency.confirm": N_("the confirmation of an emergency"),
    "emergency.review": N_("the review of an emergency"),
    "emergency.start": N_("an emergency"),
    "exchange.acknowledgements": N_("that data came"),
    "exchange.denials": N_("that it refused questions"),
    "exchange.receipts": N_("receipts for answers"),
    "exchange.voids": N_("that receipts do not count"),
    "grant.accept": N_("that it examines a request for data"),
    "grant.amend": N_("a request to change a grant"),
    "grant.answer": N_("an answer about its request for data"),
    "grant.approve": N_("an approval"),
    "grant.ask": N_("a question about a request for data"),
    "grant.defer": N_("another day from which people see an access"),
    "grant.forbid": N_("a refusal by its policy"),
    "grant.permit": N_("an approval by its policy"),
    "grant.refuse": N_("a refusal"),
    "grant.request": N_("a request for data"),
    "grant.resume": N_("that a grant is in force again"),
    "grant.retract": N_("the end of its request for data"),
    "grant.revoke": N_("the end of a grant"),
    "grant.suspend": N_("that a grant rests"),
    "grant.withdraw": N_("that it gives a grant back"),
    "key.add": N_("a new key for its records"),
    "key.recover": N_("new keys for its records in the place of all old ones"),
    "key.revoke": N_("the end of a key for its records"),
    "node.admin-event": N_("what an administrator did at its node"),
    "node.move": N_("a new address of its node"),
    "node.supports": N_("the version of the rules that its node knows"),
    "policy.publish": N_("a policy that decides by itself"),
    "policy.withdraw": N_("the end of a policy"),
    "inquiry.reply": N_("an answer to a question"),
    "inquiry.open": N_("a question to a department"),
    "subjects.index": N_("by which people find each access to their data"),
    "subjects.key": N_("a key that hides people’s names"),
    "subjects.recount": N_("how it counts the accesses that another department lists"),
}
"""Descriptions of record kinds, which complete the sentence about a verified record."""


def _show_verify(ctx: PageContext) -> PageResponse:
    genesis = ctx.department.node.genesis
    return ctx.render(
        "verify.html",
        fingerprint=genesis.fingerprint,
        titles=_department_titles(ctx.department),
        reasons=REASONS,
        kinds=KINDS,
        terms=_vocabulary_terms(ctx.department),
    )


def _download_offline_page(ctx: PageContext) -> PageResponse:
    style, script = (STATIC_DIR / "style.css").read_text(encoding="utf-8"), _bundle_scripts()
    page = ctx.render(
        "verify_offline.html",
        title=ctx.department.node.genesis.genesis.title,
        fingerprint=ctx.department.node.genesis.fingerprint,
        titles=_department_titles(ctx.department),
        reasons=REASONS,
        kinds=KINDS,
        terms=_vocabulary_terms(ctx.department),
        genesis=ctx.department.node.genesis.to_json().decode(),
        voters=_build_voter_chain(ctx.department).decode(),
        style=Markup(style),  # noqa: S704 (our own static files)
        script=Markup(script),  # noqa: S704
        policy=(
            f"default-src 'none'; script-src '{_csp_hash(script)}'; style-src '{_csp_hash(style)}'"
        ),
    )
    disposition = ("Content-Disposition", 'attachment; filename="verify.html"')
    return PageResponse(page.template, page.context, headers=(disposition,))


@cache
def _bundle_scripts() -> str:
    """Bundle the page's modules into one script, because a page opened from disk cannot import.

    The last module gets its own block scope to avoid name collisions.
    """
    *imported, page = (
        "\n".join(
            line.removeprefix("export ")
            for line in (STATIC_DIR / name).read_text(encoding="utf-8").splitlines()
            if not line.startswith("import ")
        )
        for name in MODULES
    )
    return "\n".join([*imported, "{", page, "}"])


def _csp_hash(text: str) -> str:
    """Return the Content-Security-Policy hash source of an inline script or style."""
    return f"sha256-{base64.b64encode(sha256(text.encode()).digest()).decode()}"


def _vocabulary_terms(department: Department) -> list[str]:
    """Return the current purposes and legal bases."""
    with open_snapshot(department) as view:
        vocabulary = get_current_terms(view)
    return [*vocabulary.purposes, *vocabulary.legal_bases]


def _department_titles(department: Department) -> dict[str, str]:
    """Return department titles by name, and by node label for nodes admitted after genesis."""
    founding = department.node.genesis.genesis.departments
    titles = {item.department: item.title for item in founding}
    founding_nodes = {item.node_id for entry in founding for item in entry.nodes}
    with open_snapshot(department) as view:
        for name in get_active_departments(view):
            member = get_member(view, name)
            assert member is not None, "an active department is a member"
            titles[name] = member.title or name
        for node_id in set(get_active_nodes(view)) - founding_nodes:
            admitted = get_node(view, node_id)
            assert admitted is not None, "a listed node is in the state"
            titles[f"node {node_id.hex()[:16]}…"] = titles.get(
                admitted.department, admitted.department
            )
    return titles


def _build_voter_chain(department: Department) -> bytes:
    """Build the voter chain up to the latest certificate. Raises Problem."""
    certificate = require_certificate(department)
    try:
        with open_snapshot(department) as view:
            return prover_of(department.node, view.reader, certificate).voters()
    except Unprovable as error:
        raise Problem("not-found", f"{error}: {error.remedy}") from None


def _serve_genesis(ctx: PageContext) -> PageResponse:
    return PageResponse(
        content=ctx.department.node.genesis.to_json(), media_type="application/json"
    )


def _serve_voter_chain(ctx: PageContext) -> PageResponse:
    return PageResponse(content=_build_voter_chain(ctx.department), media_type="application/json")


PAGES = (
    WebPage("/verify", _show_verify, roles=PUBLIC),
    WebPage("/verify/offline", _download_offline_page, roles=PUBLIC),
    WebPage("/verify/genesis.json", _serve_genesis, roles=PUBLIC),
    WebPage("/verify/voters.json", _serve_voter_chain, roles=PUBLIC),
)
