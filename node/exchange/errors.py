"""The error that an application receives instead of data."""


class ExchangeRefused(Exception):
    """The exchange did not take place. code: of a refusal or a problem. detail: for a person."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail


class SignInRefused(Exception):
    """The sign-in does not count. code: as `node.exchange.error_codes` explains it."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(f"{code}: {detail}")
        self.code = code
        self.detail = detail
