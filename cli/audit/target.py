"""Opens the ledger that an audit command's TARGET argument refers to."""

from collections.abc import Iterator
from contextlib import contextmanager

from audit.sources.loader import open_ledger
from audit.verify.verifier import LedgerSource
from cli.client import load_credentials
from cli.output import CommandError, ExitCode
from ledger.errors import LedgerError, NewerVersion
from ledger.genesis import GenesisFile


@contextmanager
def open_target(
    target: str,
    token: str | None,
    genesis: GenesisFile | None = None,
) -> Iterator[LedgerSource]:
    """Open a data directory, an export or a running node as a ledger source.

    Args:
        genesis: If given, any other ledger is rejected.

    Raises:
        CommandError: The ledger is invalid.
        SourceUnreadable: The target cannot be read.
    """
    try:
        with open_ledger(target, load_credentials(target, token), genesis=genesis) as source:
            yield source
    except NewerVersion:
        raise
    except LedgerError as error:
        raise CommandError(
            f"{target}: {error}",
            "Run `concordat audit verify` for details.",
            exit_code=ExitCode.FINDING,
        ) from None
