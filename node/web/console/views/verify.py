"""`/verify`: a public page that verifies a proof file in the browser, without uploading it.

The page fetches the genesis file and the voter chain, and the client's `verify.js` does the
verification. `/verify/offline` is the same page as a single file that works from disk. Its Content
Security Policy forbids all network access.
"""

import base64
import json
import re
from functools import cache
from hashlib import sha256
from typing import Any

from markupsafe import Markup

from audit.proofs.build import Unprovable
from common.i18n import CONDITION_PHRASES, N_
from contracts.catalogue import get_dataset
from contracts.consortium import get_active_nodes, get_node
from contracts.grants import Grant, get_grant
from contracts.resident_number import get_resident_number
from contracts.usage_index import is_disclosed
from contracts.vocabularies import get_current_terms
from node.replication.runtime.prover import create_prover
from node.replication.storage.ledger_view import LedgerView
from node.web.console.field_labels import get_meaning, get_short_label, load_description
from node.web.console.page_context import PUBLIC, PageContext, PageResponse, WebPage
from node.web.console.static_files import STATIC_FILES
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import require_certificate

LIBRARY_MODULES = (
    "verify.js",
    "vrf.js",
    "access-log.js",
    "bundle.js",
    "ring.js",
    "anchor.js",
    "times.js",
)
PAGE_MODULES = (
    "verify-messages.js",
    "verify-labels.js",
    "verify-facts.js",
    "verify-log.js",
    "verify-page.js",
)
"""The page's scripts, in dependency order."""

LABELLED_GRANTS_MAX = 50
"""Grants in one request for labels. `verify-labels.js` sends more in several requests."""

REASONS = {
    "truncated": N_("The file is truncated."),
    "non-canonical-number": N_("A number is invalid."),
    "unsupported-value": N_("The file contains an unsupported value."),
    "too-long": N_("The data is longer than expected."),
    "wrong-fields": N_("The file does not have the expected fields."),
    "invalid-number": N_("A number is invalid."),
    "invalid-id": N_("An ID is invalid."),
    "damaged": N_("The file is damaged."),
    "wrong-format": N_("The file is not in the format {wanted}."),
    "wrong-members": N_("The file does not have the expected JSON members."),
    "unsupported-statement": N_(
        "Only proofs of records, receipts, grants and consents can be verified here."
    ),
    "non-canonical-json": N_(
        "The file’s layout differs from that of a downloaded proof. "
        "Saving it in an editor can cause this."
    ),
    "invalid-path": N_("A Merkle path is damaged."),
    "index-out-of-range": N_("An index is outside its Merkle tree."),
    "path-too-long": N_("A Merkle path is too long."),
    "not-in-ledger": N_("The entry is not in the ledger that the voters signed."),
    "unknown-id": N_("The ledger has no entry with this ID."),
    "not-in-state": N_("The entry is not in the state that the voters signed."),
    "older-version": N_("The file is from an older version of Concordat."),
    "newer-version": N_("The file seems to be from a newer version of Concordat."),
    "invalid-genesis": N_("The genesis file is invalid, or too few departments signed it."),
    "missing-founder-signature": N_("{department} did not sign the genesis."),
    "unknown-genesis-signer": N_("The genesis has a signature that is not a founder’s."),
    "foreign-voter-chain": N_("The voter chain belongs to another ledger."),
    "unordered-voter-chain": N_("The voter chain is out of order."),
    "unconfirmed": N_(
        "Former voters signed this file. Their discarded keys could have been used to forge it."
    ),
    "wrong-block": N_("The block is not the one that the voters signed."),
    "unknown-signer": N_("A signer is not authorized to sign."),
    "too-few-signers": N_("Only {count} of {all} voters signed. The voters may have changed."),
    "invalid-voter-signature": N_("A voter’s signature is invalid."),
    "invalid-record-signature": N_("The record’s signature is invalid."),
    "no-receipts": N_("The record contains no receipts."),
    "not-a-receipt": N_("The entry is not a receipt."),
    "unsupported-browser": N_(
        "This browser cannot verify signatures here. Use HTTPS or a newer browser."
    ),
    "wrong-ledger": N_("The file belongs to another ledger."),
    "foreign-part": N_("A part of the file does not belong to its receipt."),
    "invalid-request-signature": N_("The request’s signature does not match the receipt."),
    "wrong-terms": N_("The consent was given on other terms than those in the file."),
    "not-an-access-log": N_("The file is not an access log."),
    "missing-provider": N_("The access log does not cover all departments."),
    "missing-use": N_("An entry is missing from the access log."),
    "unindexed-use": N_("The access log has an entry that is in no department’s index."),
    "wrong-period": N_("A department’s log belongs to another period."),
    "wrong-subject": N_("A department looked up a different person."),
}
"""Messages by the error codes of `verify.js`, for translation. `{name}` is a placeholder."""

KINDS = {
    "consent.give": N_("a person’s consent"),
    "consent.withdraw": N_("the withdrawal of a consent"),
    "consortium.ballot": N_("a vote"),
    "consortium.propose": N_("a proposal"),
    "consortium.withdraw": N_("the withdrawal of a proposal"),
    "dataset.change": N_("a change to a dataset"),
    "dataset.publish": N_("a new dataset"),
    "dataset.withdraw": N_("the withdrawal of a dataset"),
    "document.publish": N_("a document"),
    "emergency.confirm": N_("the confirmation of an emergency"),
    "emergency.review": N_("the review of an emergency"),
    "emergency.start": N_("an emergency declaration"),
    "exchange.acknowledgements": N_("acknowledgements of received data"),
    "exchange.denials": N_("denials of data requests"),
    "exchange.receipts": N_("receipts for responses"),
    "exchange.voids": N_("the voiding of receipts"),
    "grant.accept": N_("the start of a grant request’s review"),
    "grant.amend": N_("a request to amend a grant"),
    "grant.answer": N_("a reply about a grant request"),
    "grant.approve": N_("an approval"),
    "grant.ask": N_("a question about a grant request"),
    "grant.defer": N_("a new date of disclosure to data subjects"),
    "grant.forbid": N_("a refusal by policy"),
    "grant.permit": N_("an approval by policy"),
    "grant.refuse": N_("a refusal"),
    "grant.request": N_("a grant request"),
    "grant.resume": N_("the resumption of a grant"),
    "grant.retract": N_("the withdrawal of a grant request"),
    "grant.revoke": N_("the revocation of a grant"),
    "grant.suspend": N_("the suspension of a grant"),
    "grant.withdraw": N_("the surrender of a grant"),
    "key.add": N_("a new record key"),
    "key.recover": N_("the replacement of all record keys"),
    "key.revoke": N_("the revocation of a record key"),
    "node.admin-event": N_("an administrative action on a node"),
    "node.move": N_("a new node address"),
    "node.supports": N_("the rules version that a node supports"),
    "policy.publish": N_("an automatic approval policy"),
    "policy.withdraw": N_("the withdrawal of a policy"),
    "subjects.index": N_("an access log index"),
    "retention.destroyed": N_("a statement that expired data was destroyed"),
    "retention.expire": N_("the end of a retention period"),
    "retention.hold": N_("a legal hold"),
    "retention.release": N_("the release of a legal hold"),
    "subjects.key": N_("a pseudonymization key"),
    "subjects.recount": N_("a cross-check of another department’s access log"),
    "write.outcome": N_("the outcome of a write to a service"),
    "write.request": N_("a request to write to a service"),
}
"""Descriptions of record kinds, which complete the sentence about a verified record."""


def _show_verify(ctx: PageContext) -> PageResponse:
    return ctx.render("verify.html", **_build_form_context(ctx))


def _build_form_context(ctx: PageContext) -> dict[str, Any]:
    """Return the variables that the online and the offline page share."""
    return {
        "fingerprint": ctx.department.node.genesis.fingerprint,
        "titles": _department_titles(ctx),
        "verify_urls": _list_verify_urls(ctx),
        "reasons": REASONS,
        "kinds": KINDS,
        "condition_phrases": CONDITION_PHRASES,
        "terms": _vocabulary_terms(ctx.department),
        "resident_number": get_resident_number(ctx.department.node.view()),
    }


def _download_offline_page(ctx: PageContext) -> PageResponse:
    style, script = STATIC_FILES["style.css"].read_text(encoding="utf-8"), _bundle_scripts()
    page = ctx.render(
        "verify_offline.html",
        title=ctx.translator.localize(ctx.department.node.genesis.genesis),
        **_build_form_context(ctx),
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


def _list_verify_urls(ctx: PageContext) -> list[str]:
    """Return the absolute URLs of this page at this node and at the other departments."""
    config, url = ctx.department.node.config, ctx.request.url
    own = config.console.public_url or f"{url.scheme}://{url.netloc}"
    sites = (site.rstrip("/") for site in (own, *config.consoles.values()))
    return [f"{site}/verify" for site in dict.fromkeys(sites)]


@cache
def _bundle_scripts() -> str:
    """Bundle the page's modules into one script, because a page opened from disk cannot import.

    The page's own modules get a block scope to avoid name collisions.
    """
    library, page = (
        "\n".join(
            line.removeprefix("export ")
            for name in names
            for line in STATIC_FILES[name].read_text(encoding="utf-8").splitlines()
            if not line.startswith("import ")
        )
        for names in (LIBRARY_MODULES, PAGE_MODULES)
    )
    return "\n".join([library, "{", page, "}"])


def _csp_hash(text: str) -> str:
    """Return the Content-Security-Policy hash source of an inline script or style."""
    return f"sha256-{base64.b64encode(sha256(text.encode()).digest()).decode()}"


def _vocabulary_terms(department: DepartmentContext) -> list[str]:
    """Return the current purposes and legal bases."""
    with open_snapshot(department) as view:
        vocabulary = get_current_terms(view)
    return [*vocabulary.purposes, *vocabulary.legal_bases]


def _department_titles(ctx: PageContext) -> dict[str, str]:
    """Return department titles by name.

    `verify.js` labels a node whose department it does not know as "node <id>…", so the nodes
    admitted after genesis are also listed under that label.
    """
    department, localize = ctx.department, ctx.translator.localize
    founding = department.node.genesis.genesis.departments
    founding_nodes = {item.node_id for entry in founding for item in entry.nodes}
    with open_snapshot(department) as view:
        titles = {name: localize(member) or name for name, member in view.read_members().items()}
        for node_id in set(get_active_nodes(view)) - founding_nodes:
            admitted = get_node(view, node_id)
            assert admitted is not None, "a listed node is in the state"
            titles[f"node {node_id.hex()[:16]}…"] = titles.get(
                admitted.department, admitted.department
            )
    return titles


def _build_voter_chain(department: DepartmentContext, tree_size: int = 0) -> bytes:
    """Build the voter chain up to the latest certificate. Raises Problem."""
    certificate = require_certificate(department)
    try:
        with open_snapshot(department) as view:
            return create_prover(department.node, view.reader, certificate).voters(tree_size)
    except Unprovable as error:
        raise Problem("not-found", f"{error}: {error.remedy}") from None


def _serve_genesis(ctx: PageContext) -> PageResponse:
    return PageResponse(
        content=ctx.department.node.genesis.to_json(), media_type="application/json"
    )


def _serve_voter_chain(ctx: PageContext) -> PageResponse:
    tree_size = ctx.query.get("tree_size", "0")
    if not re.fullmatch("[0-9]{1,18}", tree_size):
        raise Problem("invalid-request", "tree_size must be a number of leaves")
    chain = _build_voter_chain(ctx.department, int(tree_size))
    return PageResponse(content=chain, media_type="application/json")


def _serve_labels(ctx: PageContext) -> PageResponse:
    """Serve the words in which My data names the datasets and fields of some grants.

    An access log has only their names. The catalogue is not public, so the client must know each
    grant's ID, and learns only of the fields that the grant names and of the subject field, by
    which every grant can select rows. Grants that no access log can contain are left out.
    """
    ids = ctx.query.get("grants", "").split(",")
    if len(ids) > LABELLED_GRANTS_MAX or not all(re.fullmatch("[0-9a-f]{64}", i) for i in ids):
        detail = f"grants must be 1 to {LABELLED_GRANTS_MAX} grant IDs, separated by commas"
        raise Problem("invalid-request", detail)
    with open_snapshot(ctx.department) as view:
        grants = (get_grant(view, bytes.fromhex(each)) for each in dict.fromkeys(ids))
        labels = [
            _label_grant(ctx, view, grant)
            for grant in grants
            if grant is not None and _is_in_access_logs(ctx, view, grant)
        ]
    return PageResponse(content=json.dumps(labels).encode(), media_type="application/json")


def _is_in_access_logs(ctx: PageContext, view: LedgerView, grant: Grant) -> bool:
    dataset = get_dataset(view, grant.request.provider, grant.request.dataset)
    is_about_people = dataset is not None and dataset.is_about_people
    now_ms = ctx.department.node.clock.now_ms()  # not ledger time, which a leader may postdate
    return is_about_people and grant.exchanges > 0 and is_disclosed(grant, now_ms)


def _label_grant(ctx: PageContext, view: LedgerView, grant: Grant) -> dict[str, object]:
    """Return a dataset's title, and each named field's position, meaning and short label."""
    request, translator = grant.request, ctx.translator
    description = load_description(
        view, request.provider, request.dataset, translator, with_removed=True
    )
    named = {*grant.lifetime_terms.revealed_fields, description.subject_field}
    fields = [
        {
            "name": each.name,
            "position": position,
            "meaning": get_meaning(description, each, translator),
            "label": get_short_label(each, translator),
            "is_subject": each.name == description.subject_field,
        }
        for position, each in enumerate(description.fields)
        if each.name in named
    ]
    return {"dataset": request.dataset_name, "title": description.title, "fields": fields}


PAGES = (
    WebPage("/verify", _show_verify, roles=PUBLIC),
    WebPage("/verify/offline", _download_offline_page, roles=PUBLIC),
    WebPage("/verify/labels.json", _serve_labels, roles=PUBLIC),
    WebPage("/verify/genesis.json", _serve_genesis, roles=PUBLIC),
    WebPage("/verify/voters.json", _serve_voter_chain, roles=PUBLIC),
)
