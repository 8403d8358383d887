"""The health code, which is available only while its emergency grants are valid.

The QR code holds the URL of the entrance page with a signed statement, such as
`green.0009.1798345678.SIGNATURE`. It names neither the holder nor the reason for the colour. The
last digits of the card number let the staff at an entrance check that it is not borrowed.
"""

import asyncio
import hmac
from dataclasses import dataclass
from hashlib import sha256

from concordat_client import Grant
from itsdangerous import Signer

from city.auth import SECRET
from city.sharing import Sharing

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
        since: The ISO date of the positive test or the exposure, or empty for a green code.
        until_ms: When the emergency grants expire.
    """

    colour: str
    since: str
    until_ms: int

    def to_statement(self, person: str, now_s: float) -> Statement:
        """Return the statement that the QR code holds."""
        expires_s = min(int(now_s) + LIFETIME_S, self.until_ms // 1000)
        return Statement(self.colour, person[-4:], expires_s)


async def compute_code(sharing: Sharing, person: str, case: str) -> HealthCode:
    """Compute a person's code from tests and exposures. Raises `NoGrant` outside an emergency."""
    until_ms = min([(await sharing.get_grant(dataset))["valid_until_ms"] for dataset in FIELDS])
    where = {"id_number": person}
    tests, exposures = await asyncio.gather(
        *(
            sharing.query(dataset, case=case, where=where, required=fields)
            for dataset, fields in FIELDS.items()
        )
    )
    infected = [str(item["tested_on"]) for item in tests if item["infected"]]
    exposed = [str(item["exposed_on"]) for item in exposures]
    colour = "red" if infected else "amber" if exposed else "green"
    since = max(infected or exposed or [""])
    return HealthCode(colour, since, until_ms)


async def list_emergencies(sharing: Sharing) -> list[Grant]:
    """Return the four most recent emergency grants for health codes."""
    grants = [
        grant
        async for grant in sharing.node.list_grants()
        if grant["emergency"] is not None and f"{grant['provider']}/{grant['dataset']}" in FIELDS
    ]
    return sorted(grants, key=lambda item: -item["valid_until_ms"])[:4]
