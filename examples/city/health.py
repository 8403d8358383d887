"""The health code, which is available only while its emergency grants are valid.

The QR code holds the URL of the entrance page with a signed statement, such as
`green.0009.1798345678.SIGNATURE`. It names neither the holder nor the reason for the colour. The
last digits of the card number let the staff at an entrance check that it is not borrowed.
"""

import asyncio
import hmac
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from concordat_client import Grant
from itsdangerous import Signer

from city.auth import SECRET
from city.sharing import NoGrant, Sharing

APPLICATION = "health-code"
TESTS, EXPOSURES = "health/tests", "transport/exposures"
FIELDS = {TESTS: ["infected", "tested_on"], EXPOSURES: ["exposed_on"]}
"""The fields that a health code needs from each dataset."""

LIFETIME_S = 120
"""How long a statement is valid, unless the emergency grants expire sooner."""

_SIGNER = Signer(SECRET, salt="health-code", digest_method=sha256)


class InvalidStatement(Exception):
    """A statement is forged or altered."""


class ExpiredStatement(InvalidStatement):
    """A statement is genuine, but no longer valid."""


@dataclass(frozen=True)
class Statement:
    """What an entrance learns from a health code. `expires_s` is a Unix time."""

    colour: str
    card_digits: str
    expires_s: int

    def sign(self) -> str:
        """Return the statement with its HMAC, as URL-safe text."""
        return _SIGNER.sign(f"{self.colour}.{self.card_digits}.{self.expires_s}").decode()


def verify_statement(signed: str, now_s: float) -> Statement:
    """Verify the result of `Statement.sign`. Raises `InvalidStatement` or `ExpiredStatement`."""
    payload = signed.rpartition(".")[0]
    # `Signer.unsign` would also accept other base64 spellings of the signature.
    if not hmac.compare_digest(_SIGNER.sign(payload), signed.encode()):
        raise InvalidStatement
    colour, card_digits, expires_s = payload.split(".")
    if now_s >= int(expires_s):
        raise ExpiredStatement
    return Statement(colour, card_digits, int(expires_s))


@dataclass(frozen=True)
class HealthCode:
    """A person's health code.

    Attributes:
        colour: "green", "amber" or "red".
        since: The ISO date of the positive test or the exposure, or empty if there is none.
        until_ms: When the emergency grants expire.
    """

    colour: str
    since: str
    until_ms: int

    def to_statement(self, person: str, now_s: float) -> Statement:
        """Return the statement that the QR code holds."""
        expires_s = min(int(now_s) + LIFETIME_S, self.until_ms // 1000)
        return Statement(self.colour, person[-4:], expires_s)


def is_sufficient(grant: Grant) -> bool:
    """Return whether a grant is in force, and hides nothing that could change a code."""
    needed = FIELDS[f"{grant['provider']}/{grant['dataset']}"]
    has_all_data = set(needed) <= set(grant["fields"]) and not grant["row_filter"]
    return grant["allows_exchange"] and has_all_data


async def compute_code(sharing: Sharing, person: str, case: str) -> HealthCode | None:
    """Compute a person's code from tests and exposures. Raises `NoGrant` outside an emergency.

    Returns:
        None if the registers say neither that the person is at risk nor that they are healthy.
    """
    grants = [await sharing.get_grant(dataset) for dataset in FIELDS]
    if not all(map(is_sufficient, grants)):
        raise NoGrant("a grant for health codes withholds fields or rows")
    until_ms = min(grant["valid_until_ms"] for grant in grants)
    tests, exposures = await asyncio.gather(
        *(
            sharing.query(dataset, case=case, where={"id_number": person}, required=fields)
            for dataset, fields in FIELDS.items()
        )
    )
    # Only a later negative test ends an infection. A test without a date may be the latest.
    cleared_on = _find_latest((test for test in tests if test["infected"] is False), "tested_on")
    not_cleared = [
        test
        for test in tests
        if test["infected"] is not False and str(test["tested_on"] or cleared_on) >= cleared_on
    ]
    if positive := [test for test in not_cleared if test["infected"]]:
        return HealthCode("red", _find_latest(positive, "tested_on"), until_ms)
    if exposures:
        return HealthCode("amber", _find_latest(exposures, "exposed_on"), until_ms)
    return HealthCode("green", "", until_ms) if cleared_on and not not_cleared else None


def _find_latest(rows: Iterable[Mapping[str, Any]], field: str) -> str:
    """Return the latest ISO date in a field, or an empty string if there is none."""
    return max((str(row[field] or "") for row in rows), default="")


async def list_emergencies(sharing: Sharing) -> list[Grant]:
    """Return the emergency grants for health codes that are in force, and the latest others."""
    grants = [
        grant
        async for grant in sharing.node.list_grants()
        if grant["emergency"] is not None and f"{grant['provider']}/{grant['dataset']}" in FIELDS
    ]
    grants.sort(key=lambda grant: -grant["valid_until_ms"])
    others = [grant for grant in grants if not grant["allows_exchange"]]
    return [grant for grant in grants if grant["allows_exchange"]] + others[: len(FIELDS)]
