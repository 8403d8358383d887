"""The pages on which a data subject gives a consent, withdraws it and downloads its proof.

    application ──> /my-data/consents/new ──> issuer ──> confirmation ──> application

Agreeing is a sign-in whose nonce commits to the terms (`node.privacy.consent.messages`). Declining
is a sign-in too, because it withdraws the person's earlier consents, and a session in this browser
may be somebody else's. Both start only from a same-origin form, and `state` and PKCE tie the
callback to this browser as for any sign-in.

The application is told `consent=given` or `consent=declined` only once that is in force, and
`consent=unknown` otherwise.
"""

import re
from collections.abc import Sequence
from typing import Any, Literal, NamedTuple
from urllib.parse import urlencode

import msgspec
from starlette.datastructures import URL, FormData

from audit.proofs.build import Unprovable
from contracts.consents import ConsentTerms
from contracts.grants import Grant, get_grant
from node.errors import LocalizedText
from node.gateway.exchange.errors import ExchangeRefused
from node.privacy.consent.fetcher import MissingConsents
from node.privacy.consent.messages import ConsentEntry
from node.privacy.oidc.id_token import VerifiedSubject
from node.replication.runtime.prover import CertifiedSnapshot, NotCertified, create_prover
from node.system.threads import in_thread
from node.web.console.confirmation import require_confirmation
from node.web.console.field_labels import list_meanings, load_description
from node.web.console.oidc import TokenResponse
from node.web.console.page_context import (
    PUBLIC,
    PageContext,
    PageResponse,
    WebPage,
    file_response,
    redirect_page,
)
from node.web.console.subject_sessions import (
    HOME,
    SubjectSession,
    citizen_errors,
    get_client,
    get_tagged_session,
    has_valid_csrf_token,
    list_registrations,
    parse_return_url,
    render_sign_in,
    run_in_thread,
)
from node.web.console.subject_urls import RESUME, TAG
from node.web.console.views.my_data_downloads import render_download
from node.web.handlers.context import DepartmentContext
from node.web.handlers.ledger_reads import open_snapshot
from node.web.handlers.my_data import authenticate_person
from node.web.handlers.problems import Problem
from node.web.handlers.proofs import wait_until_certified
from node.web.handlers.schemas.my_data import AccessLogEntry

NEW = f"{HOME}/consents/new"

IN_FLIGHT_MS_MAX = 600_000
"""How long after a withdrawal an exchange that was already running may still get its receipt.

The release gate stops such an exchange, so it is a violation only if the consumer received data.
"""


class TermsView(NamedTuple):
    """A consent's terms in words.

    Attributes:
        register: The title of the dataset.
        fields: Descriptions of the fields.
    """

    terms: ConsentTerms
    grant: Grant
    register: str
    fields: list[str]


class ConsentsSection(NamedTuple):
    """A person's consents, newest first, each with its terms in words."""

    entries: list[tuple[ConsentEntry, TermsView]]
    missing: MissingConsents

    def find_declined(self, grant_id: str) -> str:
        """Return a well-formed grant id if all her consents to it have ended, and otherwise ""."""
        has_none = _have_all_ended([entry for entry, _ in self.entries], self.missing, grant_id)
        return grant_id if has_none and re.fullmatch("[0-9a-f]{64}", grant_id) else ""

    def find_violations(self, accesses: Sequence[AccessLogEntry]) -> dict[int, int]:
        """Return the Unix time of the withdrawal that an access violates, by the access's index."""
        violations = {}
        for number, access in enumerate(accesses):
            earlier = [
                entry
                for entry, _ in self.entries
                if entry.terms.grant_id.hex() == access.grant_id
                and entry.state.given.time_ms <= access.time_ms
            ]
            if access.consent != "relied-on" or not earlier:
                continue
            latest = earlier[0]
            if latest.state.withdrawn is None:
                continue
            # The portal may have moved away and back, and does not know the consents in between.
            if latest.deregistered_ms is not None and latest.deregistered_ms <= access.time_ms:
                continue
            withdrawn_ms = latest.state.withdrawn.time_ms
            margin_ms = 0 if access.outcome == "received" else IN_FLIGHT_MS_MAX
            is_after = access.time_ms > withdrawn_ms + margin_ms
            is_requested = latest.state.withdrawal_reason == "requested"
            # She may have agreed again with a consent that this portal lacks.
            if (
                is_after
                and is_requested
                and not self.missing.overlaps(withdrawn_ms, access.time_ms)
            ):
                violations[number] = withdrawn_ms
        return violations


def _have_all_ended(
    entries: Sequence[ConsentEntry], missing: MissingConsents, grant_id: str
) -> bool:
    return not missing.is_recovering and all(
        entry.status in ("withdrawn", "expired", "ended", "replaced")
        for entry in entries
        if entry.terms.grant_id.hex() == grant_id
    )


class _Agreement(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The payload of a sign-in. The rest of the terms may not fit a cookie, and is in the grant."""

    grant_id: bytes
    grant_version: int
    consent_id: bytes
    blinding: bytes
    return_to: str


class _Decline(msgspec.Struct, array_like=True, frozen=True, tag=True):
    """The payload of a sign-in with which a person declines."""

    grant_id: bytes
    return_to: str


_DECISION: msgspec.msgpack.Decoder[_Agreement | _Decline] = msgspec.msgpack.Decoder(
    _Agreement | _Decline
)


def _describe_terms(ctx: PageContext, terms: Sequence[ConsentTerms]) -> list[TermsView]:
    """Put the terms of consents into words. Blocks."""
    views = []
    with open_snapshot(ctx.department) as view:
        for each in terms:
            grant = get_grant(view, each.grant_id)
            assert grant is not None, "terms are derived from a grant"
            description = load_description(
                view,
                grant.request.provider,
                grant.request.dataset,
                ctx.translator,
                with_removed=True,
            )
            fields = list_meanings(description, each.fields, ctx.translator)
            views.append(TermsView(each, grant, description.title, fields))
    return views


# Agreeing and declining


async def _handle_request(ctx: PageContext) -> PageResponse:
    """Show what a grant asks for, or act on the decision."""
    return_to, decision = parse_return_url(ctx), ctx.form.get("decision")
    grant_id = _parse_id(ctx.query.get("grant", ""))
    if decision == "decline":  # even if the grant has changed or is suspended
        next_url = f"{HOME}?declined={grant_id.hex()}#consents"
        return await _start_sign_in(ctx, _Decline(grant_id, return_to), next_url)
    terms = _build_terms(ctx.department, grant_id)
    has_changed = ctx.submitted and ctx.form.get("version") != str(terms.grant_version)
    if decision == "agree" and not has_changed:
        agreement = _Agreement(
            grant_id, terms.grant_version, terms.consent_id, terms.blinding, return_to
        )
        nonce = ctx.department.consent.portal.compute_nonce(terms)
        return await _start_sign_in(ctx, agreement, f"{HOME}#consents", nonce)
    [asked] = await run_in_thread(ctx, _describe_terms, ctx, [terms])
    issuers = await run_in_thread(ctx, list_registrations, ctx.department)
    if not issuers:
        return await render_sign_in(ctx, status=404)
    return ctx.render(
        "my_data_consent.html",
        status=409 if has_changed else 200,
        asked=asked,
        issuers=issuers,
        has_changed=has_changed,
        action=_request_url(grant_id, return_to),
        return_to=return_to,
    )


async def _start_sign_in(
    ctx: PageContext, decision: _Agreement | _Decline, next_url: str, nonce: str = ""
) -> PageResponse:
    client = get_client(ctx, str(ctx.form.get("issuer", "")))
    payload = msgspec.msgpack.encode(decision)
    if TAG in ctx.form:  # only the person whose confirmation has expired may continue with it
        next_url = str(URL(next_url).include_query_params(**{TAG: str(ctx.form[TAG])[:100]}))
    with citizen_errors():
        url, state = await client.start_sign_in(next_url, nonce=nonce, payload=payload)
    # The policy `form-action 'self'` also forbids an HTTP redirect from a form to another site.
    headers = (client.state_cookie_header(state),)
    return redirect_page(url, headers=headers)


def get_request_url(payload: bytes) -> str:
    """Return the URL of the request for consent on which a sign-in was to decide."""
    decision = _DECISION.decode(payload)
    return _request_url(decision.grant_id, decision.return_to)


def get_decision_query(tokens: TokenResponse) -> dict[str, str]:
    """Return the parameters from which `render_expired_decision` can start a decision again."""
    decision = _DECISION.decode(tokens.payload)
    query = {"grant": decision.grant_id.hex(), "return_to": decision.return_to}
    if isinstance(decision, _Agreement):
        query |= {"decision": "agree", "version": str(decision.grant_version)}
    return {"decision": "decline", "issuer": tokens.claims["iss"], **query}


def render_expired_decision(ctx: PageContext) -> PageResponse:
    """Render a confirmation page whose sign-in has ended, with a form that signs in for it again.

    Raises:
        Problem: `return_to` is not registered.
    """
    query = ctx.query
    fields = {name: query.get(name, "") for name in (TAG, "decision", "version", "issuer")}
    return ctx.render(
        "my_data_consent_result.html",
        status=401,
        result="unconfirmed",
        action=_request_url(_parse_id(query.get("grant", "")), parse_return_url(ctx)),
        hidden_fields=fields if "decision" in query else {},
    )


def render_cancelled_decision(ctx: PageContext, payload: bytes) -> PageResponse:
    """Say that a decision was not recorded, because the sign-in for it was cancelled."""
    return ctx.render(
        "my_data_consent_result.html",
        status=401,
        result="cancelled",
        again_url=get_request_url(payload),
        return_to=_DECISION.decode(payload).return_to,
    )


async def describe_decision(ctx: PageContext, tokens: TokenResponse) -> dict[str, Any]:
    """Return the variables with which `confirm_consent.html` states a decision. Raises Problem."""
    decision = _DECISION.decode(tokens.payload)
    is_agreement = isinstance(decision, _Agreement)
    asked = None
    try:
        terms = _build_terms(ctx.department, decision.grant_id)
        [asked] = await run_in_thread(ctx, _describe_terms, ctx, [terms])
    except Problem:
        if is_agreement:  # a person can decline even while the grant is suspended
            raise
    cancel_url = get_request_url(tokens.payload)
    return {"is_agreement": is_agreement, "asked": asked, "cancel_url": cancel_url}


async def record_decision(
    ctx: PageContext, tokens: TokenResponse, person: VerifiedSubject
) -> PageResponse | None:
    """Record the decision that a person has signed in for and confirmed.

    Returns:
        The next page, or None to continue to "My data". A person who returns to an application gets
        no session here, because they would not know that they have to sign out.
    """
    decision = _DECISION.decode(tokens.payload)
    if isinstance(decision, _Agreement):
        result = await _agree(ctx.department, decision, tokens.id_token)
    else:
        result = await _withdraw_all(ctx.department, decision.grant_id, person)
    return_to = decision.return_to
    if result in ("given", "declined"):
        return redirect_page(_add_result(return_to, result)) if return_to else None
    return ctx.render(
        "my_data_consent_result.html",
        status=409,
        result=result,
        again_url=_request_url(decision.grant_id, return_to),
        return_to=return_to and _add_result(return_to, "unknown"),
    )


async def _agree(department: DepartmentContext, agreement: _Agreement, id_token: str) -> str:
    """Give a consent. Return "given", or the code of the error."""
    terms = msgspec.structs.replace(
        _build_terms(department, agreement.grant_id),
        consent_id=agreement.consent_id,
        blinding=agreement.blinding,
    )
    if terms.grant_version != agreement.grant_version:
        return "version-mismatch"
    try:
        await department.consent.portal.give(terms, id_token)
    except ExchangeRefused as error:
        return error.code
    return "given"


async def _withdraw_all(
    department: DepartmentContext, grant_id: bytes, person: VerifiedSubject
) -> Literal["declined", "not-withdrawn"]:
    try:
        await department.consent.portal.withdraw_all(person, grant_id)
    except ExchangeRefused:
        return "not-withdrawn"
    return "declined"


def _build_terms(department: DepartmentContext, grant_id: bytes) -> ConsentTerms:
    try:
        return department.consent.portal.build_terms(grant_id)
    except ExchangeRefused:
        detail = LocalizedText("this request for consent does not exist or has ended")
        raise Problem("not-found", detail) from None


def _request_url(grant_id: bytes, return_to: str) -> str:
    query = {"grant": grant_id.hex()} | ({"return_to": return_to} if return_to else {})
    return f"{NEW}?{urlencode(query)}"


def _add_result(return_to: str, result: str) -> str:
    return str(URL(return_to).include_query_params(consent=result))


def _parse_id(text: str) -> bytes:
    """Decode a hexadecimal id. Malformed text yields an id that matches nothing."""
    return bytes.fromhex(text) if re.fullmatch("[0-9a-f]{64}", text) else bytes(32)


# Withdrawal and proof


async def build_consents_section(ctx: PageContext, session: SubjectSession) -> ConsentsSection:
    """Return the signed-in person's consents with their current status. Raises Problem."""
    entries, missing = await _list_consents(ctx, session)
    terms = await run_in_thread(ctx, _describe_terms, ctx, [each.terms for each in entries])
    return ConsentsSection(list(zip(entries, terms, strict=True)), missing)


async def _list_consents(
    ctx: PageContext, session: SubjectSession
) -> tuple[list[ConsentEntry], MissingConsents]:
    person = await authenticate_person(ctx.department, session.id_token)
    return await ctx.department.consent.portal.list_for(person)


async def _withdraw(ctx: PageContext) -> PageResponse:
    """Ask whether to withdraw a consent, as also after a sign-in, and withdraw it if confirmed."""
    session = await get_tagged_session(ctx)
    if session is None:
        return await render_sign_in(ctx, is_withdrawing=ctx.submitted)
    consents, url = await _list_consents(ctx, session), f"{HOME}#consents"
    terms = _get_terms(ctx, *consents)
    if not has_valid_csrf_token(ctx, session):
        if _have_all_ended(*consents, terms.grant_id.hex()):
            return ctx.redirect(url)
        ctx.form = FormData()  # what an earlier session confirmed does not count
    [asked] = await run_in_thread(ctx, _describe_terms, ctx, [terms])
    require_confirmation(
        ctx, "confirm_withdrawal.html", asked=asked, subject_session=session, cancel_url=url
    )
    person = await authenticate_person(ctx.department, session.id_token)
    # She may have agreed again since the page was shown, so this is not about one consent.
    result = await _withdraw_all(ctx.department, terms.grant_id, person)
    if result != "declined":
        return ctx.render("my_data_consent_result.html", status=503, result=result)
    return ctx.redirect(url)


async def _download_proof(ctx: PageContext) -> PageResponse:
    session = await get_tagged_session(ctx)
    if session is None:
        return await render_sign_in(ctx)
    terms, node = _get_terms(ctx, *await _list_consents(ctx, session)), ctx.department.node
    if RESUME in ctx.query:
        return render_download(ctx, session)
    certified = CertifiedSnapshot(node)

    def prove() -> bytes:
        with certified as reader:
            return create_prover(node, reader, certified.certificate).consent(terms)

    try:
        await wait_until_certified(node)
        async with ctx.department.access_logs.service.proof_lock:
            proof = await in_thread(prove)
    except NotCertified, Unprovable:
        raise Problem("busy", "", retry_after_ms=1_000) from None
    return file_response(proof, "application/json", f"consent-{terms.consent_id.hex()[:8]}.json")


def _get_terms(
    ctx: PageContext, entries: Sequence[ConsentEntry], missing: MissingConsents
) -> ConsentTerms:
    """Return the terms of the person's consent in the path. Raises Problem."""
    consent_id = _parse_id(ctx.path_params["consent"])
    for entry in entries:
        if entry.terms.consent_id == consent_id:
            return entry.terms
    if missing.is_recovering:
        detail = LocalizedText("this portal is still recovering its records; try again later")
        raise Problem("busy", detail)
    if missing.lost is not None:
        raise Problem("not-found", LocalizedText("this portal has no such record; it may be lost"))
    raise Problem("not-found", LocalizedText("you gave no such consent at this portal"))


PAGES = (
    WebPage(NEW, _handle_request, roles=PUBLIC),
    WebPage(f"{HOME}/consents/{{consent}}/withdraw", _withdraw, roles=PUBLIC),
    WebPage(f"{HOME}/consents/{{consent}}/proof.json", _download_proof, roles=PUBLIC),
)
