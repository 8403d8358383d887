"""JSON models of the uses of a person's data."""

from typing import Literal

from pydantic import BaseModel, Field

from contracts.exchanges import SIGN_IN_MAX
from node.http.schemas.sharing import Model

ENTRIES_MAX = 1_000
"""Limit of the entries in one answer."""


class AccessLogRequest(Model):
    """A person's question. sign_in: her ID token, for this portal, of the last minutes. since_ms,
    until_ms: show the uses of this time; null for no end."""

    sign_in: str = Field(min_length=1, max_length=SIGN_IN_MAX)
    since_ms: int = Field(default=0, ge=0, lt=2**53)
    until_ms: int | None = Field(default=None, ge=0, lt=2**53)


class PersonView(BaseModel):
    """The person whose uses are shown. identifiers: today's first, then former ones.
    represented_until_ms: until when the one who signed in represents her; null if it is she."""

    identifiers: list[str]
    represented_until_ms: int | None


class ListView(BaseModel):
    """All items that an index has at one key, joined, if it has any. siblings, other: the path from
    the index's root. All in base64."""

    items: str
    siblings: str
    other: dict[str, str] | None


class PersonsListView(ListView):
    """All uses of the person's data under one grant, in one epoch of its tags. tag_proof: shows her
    tag, base64."""

    identifier: str
    grant_id: str
    epoch: int
    tag_proof: str


class IndexView(BaseModel):
    """A department's index of uses. until_ms: it has all uses before. unopened: receipts of which
    the department cannot show whom they are about. confirmed_by, disputed_by: departments that
    counted it again. covered: its grants. people: what it has on the person under each of them."""

    until_ms: int
    unopened: int
    confirmed_by: list[str]
    disputed_by: list[str]
    covered: ListView
    people: list[PersonsListView]


class MissingView(BaseModel):
    """The reason why a department's uses are missing, and what to do."""

    code: str
    detail: str
    remedy: str


class OfficeView(BaseModel):
    """A department that has data about people. index: null if nobody used its data yet, or if
    `missing` says why it is not shown. With an index, `missing` says why later uses are missing."""

    department: str
    title: str
    index: IndexView | None
    missing: MissingView | None


class ReceiptView(BaseModel):
    """A receipt. exchange_id: null if the item is not a valid receipt."""

    record_id: str
    exchange_id: str | None


class ListedUseView(BaseModel):
    """A use of the person's data, or a day's uses for one purpose that are shown together.

    time_ms: of the last one. kind: `look` if the person, or who represents her, saw such a list.
    consumer: who used the data. fields: those asked for; null if that is not known. description:
    the purpose in words. by: `official` or `program`. outcome: `received` or `failed`. by, case and
    outcome are null if the consumer did not say.
    """

    time_ms: int
    count: int
    kind: Literal["use", "look"]
    consumer: str
    consumer_title: str
    provider: str
    provider_title: str
    dataset: str
    dataset_title: str
    fields: list[str] | None
    purpose: str
    description: str
    legal_basis: str
    legal_reference: str
    by: Literal["official", "program"] | None
    case: str | None
    outcome: Literal["received", "failed"] | None
    grant_id: str
    receipts: list[ReceiptView]


class PersonsUsesView(BaseModel):
    """The uses of a person's data, the newest first. more: there are others in this time; ask for a
    shorter one. proof: a proof file that shows the roots of all indexes; null if none could be made
    just now."""

    person: PersonView
    offices: list[OfficeView]
    uses: list[ListedUseView]
    more: bool
    proof: str | None
