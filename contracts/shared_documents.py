"""Documents of the whole consortium: its calendar and its vocabulary.

Any department may publish a document. It is checked and becomes the department's candidate, until
the department publishes the next one. A proposal (`contracts.membership.AdoptDocument`) puts a
candidate in force. The state keeps only what contracts read: the calendar, or the terms' names.
"""

from hashlib import sha256
from typing import Literal

from contracts.calendars import parse_calendar
from contracts.refusals import Refusal
from contracts.state import Context, candidate_key, in_force_key
from contracts.vocabularies import parse_vocabulary, terms_of
from ledger.codec import Decoder, Format, allowed, encode
from ledger.errors import Malformed
from ledger.records import DOCUMENT_BYTES_MAX
from ledger.types import Hash, Identifier

DocumentKind = Literal["calendar", "vocabulary"]


class DocumentPublish(Format, frozen=True):
    """Body of `document.publish`, with a Calendar or a Vocabulary as its document.

    The author is any department.
    """

    kind: DocumentKind


class CandidateDocument(Format, frozen=True):
    """A department's newest document of a kind.

    document: SHA-256 of the document. content: the state value that it gets when it is adopted.
    """

    document: Hash
    content: bytes


_CANDIDATE: Decoder[CandidateDocument] = Decoder(
    CandidateDocument, what="candidate", bytes_max=DOCUMENT_BYTES_MAX + 64
)


def publish(context: Context, body: DocumentPublish) -> Refusal | None:
    """Make a document its department's candidate."""
    assert context.document is not None, "the kind wants a document"
    try:
        if body.kind == "calendar":
            content = encode(allowed(parse_calendar(context.document), context.rules))
        else:
            content = encode(terms_of(allowed(parse_vocabulary(context.document), context.rules)))
    except Malformed as error:
        return Refusal("invalid-document", str(error))
    candidate = CandidateDocument(sha256(context.document).digest(), content)
    context.state.put(candidate_key(body.kind, context.department), encode(candidate))
    return None


def adopt(
    context: Context, kind: DocumentKind, publisher: Identifier, document: bytes
) -> Refusal | None:
    """Put a candidate in force, if it is still the document that was proposed."""
    value = context.state.get(candidate_key(kind, publisher))
    candidate = None if value is None else _CANDIDATE.decode(value)
    if candidate is None or candidate.document != document:
        return Refusal("unknown-document", f"{publisher} put forward no {kind} {document.hex()}")
    if context.state.get(in_force_key(kind)) == candidate.content:
        return Refusal("nothing-to-change", f"this {kind} is in force")
    context.state.put(in_force_key(kind), candidate.content)
    return None
