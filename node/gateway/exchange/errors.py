"""Errors that a caller receives instead of data."""

from contracts.refusals import Refusal
from contracts.writes import WriteState


class ExchangeRefused(Exception):
    """An exchange was refused or failed.

    Attributes:
        code: An error code from `common.error_codes`.
        detail: A human-readable explanation.
        retry_after_s: How long the provider's source has asked its clients to wait, if it has.
    """

    def __init__(self, code: str, detail: str, *, retry_after_s: int | None = None) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail
        self.retry_after_s = retry_after_s


class WriteNotRepeated(ExchangeRefused):
    """An idempotency key belongs to a write that is not sent again, and there is no response.

    Attributes:
        code: A problem type that begins with `write-` (`node.web.handlers.problems`).
        write: Its state on the ledger, if the request is a retry of it and the ledger has it.
    """

    def __init__(self, code: str, detail: str, write: WriteState | None = None) -> None:
        super().__init__(code, detail)
        self.write = write


class SignInRefused(Exception):
    """A data subject's sign-in was not accepted.

    Attributes:
        code: An error code from `common.error_codes`.
        detail: A human-readable explanation.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


def raise_if_refused(refusal: Refusal | None) -> None:
    """Raise a contract's refusal as `ExchangeRefused`. Do nothing if there is none."""
    if refusal is not None:
        raise ExchangeRefused(refusal.code, refusal.detail)
