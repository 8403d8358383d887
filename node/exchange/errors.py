"""Errors that a caller receives instead of data."""


class ExchangeRefused(Exception):
    """An exchange was refused or failed.

    Attributes:
        code: An error code from `contracts.refusals` or `node.exchange.error_codes`.
        detail: A human-readable explanation.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


class SignInRefused(Exception):
    """A data subject's sign-in was not accepted.

    Attributes:
        code: An error code from `node.exchange.error_codes`.
        detail: A human-readable explanation.
    """

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail
