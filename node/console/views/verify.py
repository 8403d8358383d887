"""`/verify`: everybody checks a proof file in the browser, without sign-in and without an upload.

The page gets the genesis file and the voter chain, and `client/browser/verify.js` does the rest.
`/verify/copy` is the same page as one file, which works from a disk. Its policy lets it reach no
network.
"""

import base64
from functools import cache
from hashlib import sha256
from pathlib import Path

from markupsafe import Markup

from audit.proofs.build import Unprovable
from contracts.consortium import departments_in_force, member, node, nodes
from contracts.vocabularies import terms_in_force
from node.console.i18n import N_
from node.console.page_context import EVERYBODY, PageContext, PageResponse, WebPage
from node.http.pagination import snapshot_of
from node.http.problems import Problem
from node.http.routes.tlog import certified
from node.runtime.prover import prover_of
from node.tasks.department import Department

STATIC = Path(__file__).parent.parent / "static"

MODULES = ("verify.js", "vrf.js", "uses.js", "ring.js", "verifying.js")
"""Scripts of the page, each after those that it imports."""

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
    "node.act": N_("what an administrator did at its node"),
    "node.move": N_("a new address of its node"),
    "node.supports": N_("the version of the rules that its node knows"),
    "policy.publish": N_("a policy that decides by itself"),
    "policy.withdraw": N_("the end of a policy"),
    "question.answer": N_("an answer to a question"),
    "question.ask": N_("a question to a department"),
    "subjects.index": N_("by which people find each access to their data"),
    "subjects.key": N_("a key that hides people’s names"),
    "subjects.recount": N_("how it counts the accesses that another department lists"),
}
"""Records of each kind in words, after "wrote this onto the ledger"."""


def _page(visit: PageContext) -> PageResponse:
    genesis = visit.service.node.genesis
    return visit.show(
        "verify.html",
        fingerprint=genesis.fingerprint,
        titles=_titles(visit.service),
        reasons=REASONS,
        kinds=KINDS,
        terms=_terms(visit.service),
    )


def _copy(visit: PageContext) -> PageResponse:
    style, script = (STATIC / "style.css").read_text(encoding="utf-8"), _script()
    shown = visit.show(
        "verify-copy.html",
        title=visit.service.node.genesis.genesis.title,
        fingerprint=visit.service.node.genesis.fingerprint,
        titles=_titles(visit.service),
        reasons=REASONS,
        kinds=KINDS,
        terms=_terms(visit.service),
        genesis=visit.service.node.genesis.to_json().decode(),
        voters=_voters(visit.service).decode(),
        style=Markup(style),  # noqa: S704 (files of ours)
        script=Markup(script),  # noqa: S704
        policy=f"default-src 'none'; script-src '{_digest(script)}'; style-src '{_digest(style)}'",
    )
    disposition = ("Content-Disposition", 'attachment; filename="verify.html"')
    return PageResponse(shown.template, shown.values, headers=(disposition,))


@cache
def _script() -> str:
    """Join the page's modules into one, because a page from a disk may import none.

    The last one gets a block of its own, so that its names do not meet those of the others.
    """
    *imported, page = (
        "\n".join(
            line.removeprefix("export ")
            for line in (STATIC / name).read_text(encoding="utf-8").splitlines()
            if not line.startswith("import ")
        )
        for name in MODULES
    )
    return "\n".join([*imported, "{", page, "}"])


def _digest(text: str) -> str:
    """Return the source of an inline script or style for a Content-Security-Policy."""
    return f"sha256-{base64.b64encode(sha256(text.encode()).digest()).decode()}"


def _terms(service: Department) -> list[str]:
    """Return the purposes and legal bases in force."""
    with snapshot_of(service) as view:
        known = terms_in_force(view)
    return [*known.purposes, *known.legal_bases]


def _titles(service: Department) -> dict[str, str]:
    """Return the titles of departments, also by the nodes that genesis does not name."""
    founding = service.node.genesis.genesis.departments
    titles = {each.department: each.title for each in founding}
    known_nodes = {each.node_id for entry in founding for each in entry.nodes}
    with snapshot_of(service) as view:
        for name in departments_in_force(view):
            known = member(view, name)
            assert known is not None, "it is in force"
            titles[name] = known.title or name
        for node_id in set(nodes(view)) - known_nodes:
            later = node(view, node_id)
            assert later is not None, "it is a member's"
            titles[f"node {node_id.hex()[:16]}…"] = titles.get(later.department, later.department)
    return titles


def _voters(service: Department) -> bytes:
    """Make the voter chain as of the newest certificate. Raises Problem."""
    certificate = certified(service)
    try:
        with snapshot_of(service) as view:
            return prover_of(service.node, view.reader, certificate).voters()
    except Unprovable as error:
        raise Problem("not-found", f"{error}: {error.remedy}") from None


def _genesis_file(visit: PageContext) -> PageResponse:
    return PageResponse(file=visit.service.node.genesis.to_json(), kind="application/json")


def _voters_file(visit: PageContext) -> PageResponse:
    return PageResponse(file=_voters(visit.service), kind="application/json")


PAGES = (
    WebPage("/verify", _page, roles=EVERYBODY),
    WebPage("/verify/copy", _copy, roles=EVERYBODY),
    WebPage("/verify/genesis.json", _genesis_file, roles=EVERYBODY),
    WebPage("/verify/voters.json", _voters_file, roles=EVERYBODY),
)
