"""Opening of the ledger that a person names, for commands that read it."""

from collections.abc import Iterator
from contextlib import contextmanager

from audit.sources.open import open_ledger
from audit.verify.verifier import LedgerSource, NodeUnreachable, SourceUnreadable
from cli.output import Failure
from ledger.errors import LedgerError
from ledger.genesis import GenesisFile


@contextmanager
def opened(
    target: str,
    token: str | None,
    genesis: GenesisFile | None = None,
) -> Iterator[LedgerSource]:
    """Open a data directory, an export or a running node, and close it afterwards.

    genesis: refuse every other ledger. Raises Failure or SourceUnreadable.
    """
    try:
        with open_ledger(target, token, genesis=genesis) as source:
            yield source
    except LedgerError as error:
        raise Failure(
            f"{target}: {error}", "Run `concordat audit verify`; it names what is wrong."
        ) from None


def unreadable(error: SourceUnreadable, target: str | None = None) -> Failure:
    """Make the error for an unreadable target. target: its name, if several were given."""
    text = str(error) if target is None or str(error).startswith(target) else f"{target}: {error}"
    return Failure(text, error.remedy, exit_code=3 if isinstance(error, NodeUnreachable) else 1)
