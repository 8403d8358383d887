"""Turns external exchanges into receipts with openings and subject tags.

| the gateway reports | entry point           | limits that are enforced                     |
|---------------------|-----------------------|----------------------------------------------|
| afterwards          | `ReceiptImporter`     | only the contract's, because a refusal would |
|                     |                       | hide the exchange from its data subjects     |
| beforehand          | `ExternalAuthorizer`  | also hours, rate, exact quotas, persons      |

A report that is refused afterwards, or lists a value that is no resident number, raises an alarm.
"""

import hmac
import secrets
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

from msgspec.structs import replace

from common.identifiers import derive_forwarded_identifier, is_unreadable
from contracts.access_modes import accessed_fields, find_mode_refusal
from contracts.catalogue import Dataset, Query, ReceiptMode, get_dataset, get_subject_fields
from contracts.exchanges import (
    ExchangeRequest,
    Receipt,
    Role,
    TagGroup,
    commitment,
    encode_actor,
    group_tags,
    list_tags,
    request_commitment,
    subjects_root,
)
from contracts.external_exchanges import (
    TEXT_LENGTH_MAX,
    Report,
    classify_external_exchange,
    encode_external_exchange,
    list_subjects,
)
from contracts.grants import Grant, find_grant_usability_refusal, get_grant
from contracts.limits import round_up_bytes, round_up_count
from contracts.periods import period_of
from contracts.resident_number import get_patterns
from contracts.state import View
from contracts.usage_index_proofs import OpenedTags
from node.gateway.exchange.batcher import ReceiptTerms
from node.gateway.exchange.errors import ExchangeRefused, raise_if_refused
from node.gateway.exchange.sealed_copies.depositor import CopyDepositor
from node.gateway.exchange.sealed_copies.sealer import TaggedReceipt
from node.gateway.exchange.subject_tags import NO_SUBJECTS, TagKeys
from node.gateway.exchange.vault import Vault
from node.gateway.exchange.vault.entries import ProviderEntry
from node.gateway.exchange.vault.exchange_tags import ExchangeTags
from node.gateway.exchange.vault.journals import PendingEntry
from node.gateway.exchange.vault.subject_counts import SubjectLimitExceeded
from node.gateway.exchange.vault.subjects import TagKey
from node.replication.peers.rpc import RpcError
from node.replication.runtime.node import Node
from node.system.threads import in_thread


@dataclass(frozen=True, slots=True)
class ExternalAccess:
    """An external exchange that is within the terms of its grant.

    Attributes:
        exchange: The result of `convert_subjects`.
        subjects: The accessed fields about each data subject, by identifier.
    """

    exchange: Report
    exchange_id: bytes
    fields: tuple[str, ...]
    mode: ReceiptMode
    subjects: Mapping[str, frozenset[str]]

    @property
    def has_unreadable_number(self) -> bool:
        """Whether a subject should be a resident number, but is none."""
        return any(map(is_unreadable, self.subjects))


@dataclass(frozen=True, slots=True)
class PreparedReceipt:
    """A receipt, and the openings that must be on disk before it is submitted."""

    receipt: Receipt
    terms: ReceiptTerms
    vault_entry: PendingEntry


def convert_subjects(view: View, dataset: Dataset, exchange: Report) -> Report:
    """Return a gateway's report with the identifiers to tag, so that auditors convert nothing.

    Raises:
        ExchangeRefused: A subject field is unknown, or a local number is blank or too long.
    """
    fields = get_subject_fields(dataset, get_patterns(view))
    converted: dict[str, list[str]] = {}
    for name, number in list_subjects(dataset, exchange):
        if name is None or name not in fields:
            raise ExchangeRefused(
                "invalid-report", "subjects: the dataset has no such subject field"
            )
        identifier = derive_forwarded_identifier(fields[name], number)
        if is_unreadable(identifier):  # A refusal would hide the exchange from the other subjects.
            identifier = identifier[:TEXT_LENGTH_MAX]
        elif not number.strip():
            raise ExchangeRefused("invalid-report", "subjects: an identifier is blank")
        elif len(identifier) > TEXT_LENGTH_MAX:
            raise ExchangeRefused("invalid-report", "subjects: an identifier is too long")
        converted.setdefault(name, []).append(identifier)
    if isinstance(exchange.subjects, dict):
        return replace(exchange, subjects={name: tuple(each) for name, each in converted.items()})
    return replace(exchange, subjects=tuple(chain(*converted.values())))


def resolve_access(
    view: View, grant: Grant, dataset: Dataset, exchange: Report, exchange_id: bytes
) -> ExternalAccess:
    """Check an exchange's fields, mode and application against a grant, and list its subjects.

    Raises:
        ExchangeRefused: The grant does not cover the exchange, or it does not fit the dataset.
    """
    terms = grant.request
    mode = classify_external_exchange(dataset, exchange, terms.fields)
    fields = tuple(sorted(set(exchange.fields))) or terms.fields
    if extra := sorted(set(fields) - set(terms.fields)):
        raise ExchangeRefused("field-not-granted", ", ".join(extra))
    if exchange.application not in (None, *terms.applications):
        raise ExchangeRefused(
            "application-not-granted", f"the grant does not name {exchange.application}"
        )
    exchange = convert_subjects(view, dataset, exchange)
    accessed = accessed_fields(dataset, terms, fields, Query())
    subjects: dict[str, frozenset[str]] = {}
    for field, identifier in list_subjects(dataset, exchange):
        assert field is not None, "checked by convert_subjects"
        about = accessed.get(field, frozenset([field]))
        subjects[identifier] = about | subjects.get(identifier, about)
    if mode == "lookup" and dataset.subject_field is not None and not subjects:
        raise ExchangeRefused("invalid-report", "a lookup must list its subjects")
    if mode == "export" and subjects:
        raise ExchangeRefused(
            "invalid-report", "an export covers everybody, so it lists no subjects"
        )
    raise_if_refused(find_mode_refusal(terms, mode))
    return ExternalAccess(exchange, exchange_id, fields, mode, subjects)


class ReceiptPreparer:
    """Prepares the receipts of one provider's external exchanges."""

    def __init__(
        self,
        *,
        node: Node,
        department: str,
        vault: Vault,
        tag_keys: TagKeys,
        depositor: CopyDepositor,
    ) -> None:
        self._node = node
        self._department = department
        self._vault = vault
        self._tag_keys = tag_keys
        self._depositor = depositor

    def get_usable_grant(self, grant_id: bytes) -> tuple[Grant, Dataset]:
        """Return a grant that this department provides and its dataset, or raise ExchangeRefused.

        The caller has checked that the dataset has external delivery.
        """
        view = self._node.executed_view()
        grant = get_grant(view, grant_id)
        assert grant is not None, "the caller has found the grant"
        if grant.request.provider != self._department:
            raise ExchangeRefused("not-the-provider", f"{grant.request.provider} provides the data")
        raise_if_refused(
            find_grant_usability_refusal(view, grant, time_ms=self._node.ledger_clock.now_ms())
        )
        dataset = get_dataset(view, self._department, grant.request.dataset)
        assert dataset is not None, "the dataset of a usable grant exists"
        return grant, dataset

    async def prepare(
        self,
        grant: Grant,
        dataset: Dataset,
        accesses: Sequence[ExternalAccess],
        *,
        subjects_max: int = 0,
    ) -> list[PreparedReceipt]:
        """Tag the data subjects of exchanges under one grant, and build one receipt for each.

        Args:
            subjects_max: The limit on persons to enforce, or 0 to count them only.

        Raises:
            ExchangeRefused: The tag key is unavailable, or the limit would be exceeded.
            Unavailable: The vault cannot be accessed.
        """
        try:
            key = await self._tag_keys.get_or_create(grant) if dataset.subject_field else None
            return await in_thread(self._prepare_all, grant, key, accesses, subjects_max)
        except RpcError as error:
            raise ExchangeRefused(error.code, error.detail) from None
        except SubjectLimitExceeded as error:
            raise ExchangeRefused("subjects-exhausted", str(error)) from None

    async def deposit_copies(self, record_id: bytes, receipts: Sequence[PreparedReceipt]) -> None:
        """Send the sealed copies of a certified record's receipts, before the gateway is told."""
        by_grant: dict[bytes, list[TaggedReceipt]] = {}
        for each in receipts:
            if each.receipt.subjects:
                entry = each.vault_entry.entry
                opening = OpenedTags(entry.subjects_blinding, entry.subjects)
                named = tuple(list_tags(entry.subjects))
                tags = ExchangeTags(entry.grant_id, entry.subjects_epoch, opening, named)
                tagged = TaggedReceipt(record_id, each.terms.version, each.receipt, tags)
                by_grant.setdefault(entry.grant_id, []).append(tagged)
        for grant_id, tagged_receipts in by_grant.items():
            grant = get_grant(self._node.executed_view(), grant_id)
            assert grant is not None, "the grant of a receipt exists"
            await self._depositor.deposit(grant, tagged_receipts)

    def _prepare_all(
        self,
        grant: Grant,
        key: TagKey | None,
        accesses: Sequence[ExternalAccess],
        subjects_max: int,
    ) -> list[PreparedReceipt]:
        if key is None:
            epoch = grant.subjects_epoch
            period = period_of(self._node.view(), self._node.ledger_clock.now_ms())
            return [self._prepare_one(grant, each, epoch, period, None) for each in accesses]
        identifiers = sorted({name for access in accesses for name in access.subjects})
        tagged = self._vault.subjects.tag(key, identifiers, proofs=True, subjects_max=subjects_max)
        tags = {name: each.tag for name, each in zip(identifiers, tagged, strict=True)}
        return [self._prepare_one(grant, each, key.epoch, key.period, tags) for each in accesses]

    def _prepare_one(
        self,
        grant: Grant,
        access: ExternalAccess,
        epoch: int,
        period: int,
        tags: Mapping[str, bytes] | None,
    ) -> PreparedReceipt:
        """Build a receipt. `tags` is None if the dataset has no subject field."""
        first_ledger_id = self._node.first_ledger_id
        exchange = access.exchange
        request = self.build_request(grant, exchange, access.exchange_id, access.fields)
        blinding = secrets.token_bytes(32)
        subjects_blinding = secrets.token_bytes(32)
        groups: tuple[TagGroup, ...] = ()
        count = 0
        root = NO_SUBJECTS
        if tags is not None:
            groups = group_tags({tags[name]: fields for name, fields in access.subjects.items()})
            count = round_up_count(len(access.subjects))
            root = subjects_root(first_ledger_id, subjects_blinding, groups, count=count)
        response = bytes.fromhex(exchange.response_sha256 or "")
        receipt = Receipt(
            exchange_id=access.exchange_id,
            request=request_commitment(first_ledger_id, request),
            response=commitment(
                first_ledger_id, role="response", blinding=blinding, content=response
            ),
            case=request.case,
            rows=round_up_count(exchange.rows) if exchange.rows else 0,
            size_bytes=round_up_bytes(exchange.size_bytes) if exchange.size_bytes else 0,
            subjects=count,
            subjects_root=root,
            actor=request.actor,
            application=exchange.application,
        )
        entry = ProviderEntry(
            grant_id=grant.grant_id,
            request_blinding=request.request_blinding,
            response_blinding=blinding,
            query=request.query,
            fields=access.fields,
            subjects=groups,
            subjects_blinding=subjects_blinding,
            subjects_epoch=epoch,
            application=exchange.application,
            prepared_height=self._node.events.height,
        )
        terms = ReceiptTerms(
            grant.version, grant.request.purpose, grant.request.legal_basis, epoch, access.mode
        )
        pending = PendingEntry(access.exchange_id, None, entry, period, request.created_ms)
        return PreparedReceipt(receipt, terms, pending)

    def build_request(
        self, grant: Grant, exchange: Report, exchange_id: bytes, fields: Iterable[str]
    ) -> ExchangeRequest:
        """Express an external exchange as the request that a consumer's node would have sent.

        Its query contains case and official, so their blindings derive from the request's.
        """
        first_ledger_id = self._node.first_ledger_id
        blinding = secrets.token_bytes(32)
        official = exchange.official or ""

        def commit(role: Role, content: bytes) -> bytes:
            derived = hmac.digest(blinding, role.encode(), "sha256")
            return commitment(first_ledger_id, role=role, blinding=derived, content=content)

        return ExchangeRequest(
            version=1,
            ledger_id=self._node.ledger_id,
            grant_id=grant.grant_id,
            exchange_id=exchange_id,
            consumer=grant.consumer,
            actor=commit("actor", encode_actor("named" if official else "application", official)),
            grant_version=grant.version,
            purpose=grant.request.purpose,
            fields=tuple(fields),
            query=encode_external_exchange(exchange),
            request_blinding=blinding,
            case=commit("case", exchange.case.encode()),
            created_ms=self._node.clock.now_ms(),
            application=exchange.application,
        )
