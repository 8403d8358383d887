"""Policies: published rules by which a provider's node decides grant requests automatically.

A policy is a Cedar document on the ledger, at most one per dataset. Contracts track which policy is
current but do not evaluate it. The provider's node evaluates each request and signs
`grant.permit` or `grant.forbid`. These records cite the document, the engine and the
determining policies, so anyone with the ledger can reproduce the decision. A steward handles the
requests that no policy decides, those that follow a revocation or a suspension
(`contracts.policy_pauses`), and those for nested fields under consent.
"""

from hashlib import sha256
from typing import Annotated

from msgspec import Meta

from contracts.catalogue import get_dataset
from contracts.grant_lifecycle import approve, refuse
from contracts.grants import Grant, GrantApprove, GrantReply, Reason, get_grant, needs_consent
from contracts.policy_pauses import needs_steward
from contracts.refusals import Refusal
from contracts.state import Context, View, policy_key
from ledger.codec import Decoder, Format, encode, find_deceptive_text_error
from ledger.types import Hash, Identifier, Natural

POLICY_BYTES_MAX = 64 * 1024
"""Maximum size of a policy document in UTF-8."""

PolicyName = Annotated[str, Meta(min_length=1, max_length=100)]


class PolicyPublish(Format, frozen=True):
    """Body of `policy.publish`. The author is the dataset's publisher.

    The document is the policy: Cedar in UTF-8, at most 64 KiB.
    """

    dataset: Identifier


class PolicyWithdraw(Format, frozen=True):
    """Body of `policy.withdraw`. The author is the publisher. Stewards decide later requests."""

    dataset: Identifier
    reason: Reason


class PolicyReference(Format, frozen=True):
    """The basis of an automatic decision.

    Attributes:
        document: SHA-256 of the dataset's current policy document.
        engine: The policy engine that evaluated it.
        policies: The determining policies, sorted and unique. Each is identified by its `@id`, or
            by `policy` followed by its zero-based index.
    """

    document: Hash
    engine: Annotated[str, Meta(min_length=1, max_length=64)]
    policies: Annotated[tuple[PolicyName, ...], Meta(min_length=1, max_length=32)]


class GrantPermit(Format, frozen=True):
    """Body of `grant.permit`, an automatic approval under the provider's policy."""

    grant_id: Hash
    version: Natural
    citation: PolicyReference


class GrantForbid(Format, frozen=True):
    """Body of `grant.forbid`, an automatic refusal under the provider's policy."""

    grant_id: Hash
    version: Natural
    citation: PolicyReference
    reason: Reason


class Policy(Format, frozen=True):
    """A dataset's policy as stored in the state.

    Attributes:
        document: SHA-256 of the document, or None after withdrawal.
    """

    document: Hash | None


_POLICY: Decoder[Policy] = Decoder(Policy, what="policy", bytes_max=256)


def get_policy(view: View, publisher: str, name: str) -> Policy | None:
    """Return a dataset's policy, or None if it never had one."""
    value = view.get(policy_key(publisher, name))
    return None if value is None else _POLICY.decode(value)


def publish(context: Context, body: PolicyPublish) -> Refusal | None:
    """Publish the policy for one of the author's datasets."""
    assert context.document is not None, "this record kind requires a document"
    dataset_name = f"{context.department}/{body.dataset}"
    dataset = get_dataset(context.state, context.department, body.dataset)
    if dataset is None:
        return Refusal("unknown-dataset", dataset_name)
    if dataset.status == "withdrawn":
        return Refusal("dataset-withdrawn", dataset_name)
    if len(context.document) > POLICY_BYTES_MAX:
        return Refusal("invalid-document", f"a policy may have at most {POLICY_BYTES_MAX} bytes")
    try:
        text = context.document.decode("utf-8")
    except UnicodeDecodeError:
        return Refusal("invalid-document", "a policy must be UTF-8 text")
    if (error := find_deceptive_text_error(text)) is not None:
        return Refusal("invalid-document", f"policy: {error}")
    _put_policy(context, body.dataset, sha256(context.document).digest())
    return None


def withdraw(context: Context, body: PolicyWithdraw) -> Refusal | None:
    """Withdraw the policy of one of the author's datasets."""
    current = get_policy(context.state, context.department, body.dataset)
    if current is None or current.document is None:
        return Refusal("policy-mismatch", f"{context.department}/{body.dataset} has no policy")
    _put_policy(context, body.dataset, None)
    return None


def has_nested_data_under_consent(view: View, grant: Grant) -> bool:
    """Return True if a steward must decide whether the request covers persons without consent."""
    request = grant.latest_request
    dataset = get_dataset(view, request.provider, request.dataset)
    assert dataset is not None, "datasets are never deleted"
    has_nested_field = any(name in request.fields for name in dataset.nested_fields)
    return has_nested_field and needs_consent(view, request, dataset)


def permit(context: Context, body: GrantPermit) -> Refusal | None:
    """Approve a pending version under the provider's policy."""
    refusal = _find_citation_refusal(context, body.grant_id, body.citation)
    if refusal is not None:
        return refusal
    grant = get_grant(context.state, body.grant_id)
    assert grant is not None, "checked with the citation"
    if grant.pending is not None and needs_steward(context.state, grant):
        return Refusal("steward-required", f"{grant.consumer} on {grant.request.dataset_name}")
    if has_nested_data_under_consent(context.state, grant):
        return Refusal("steward-required", "the request relies on consent and has a nested field")
    return approve(context, GrantApprove(body.grant_id, body.version))


def forbid(context: Context, body: GrantForbid) -> Refusal | None:
    """Refuse a pending version under the provider's policy."""
    refusal = _find_citation_refusal(context, body.grant_id, body.citation)
    return refusal or refuse(context, GrantReply(body.grant_id, body.reason, body.version))


def _find_citation_refusal(
    context: Context, grant_id: bytes, citation: PolicyReference
) -> Refusal | None:
    """Return a refusal unless the author is the provider and cites the dataset's current policy."""
    grant = get_grant(context.state, grant_id)
    if grant is None:
        return Refusal("unknown-grant", grant_id.hex())
    provider = grant.request.provider
    if provider != context.department:
        return Refusal("not-the-provider", f"{provider} provides this grant's data")
    current = get_policy(context.state, provider, grant.request.dataset)
    if current is None or current.document != citation.document:
        return Refusal("policy-mismatch", "the cited document is not the current policy")
    if list(citation.policies) != sorted(set(citation.policies)):
        return Refusal("policy-mismatch", "the cited policies must be sorted and unique")
    return None


def _put_policy(context: Context, name: str, document: bytes | None) -> None:
    context.state.put(policy_key(context.department, name), encode(Policy(document)))
