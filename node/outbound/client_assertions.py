"""Signs the JWTs with which the node authenticates to an OAuth token endpoint (RFC 7523 §2.2)."""

import json
from contextlib import suppress
from functools import lru_cache
from typing import Literal

from authlib.oauth2.rfc7523 import private_key_jwt_sign
from cryptography.exceptions import UnsupportedAlgorithm
from joserfc.errors import JoseError
from joserfc.jwk import ECKey, RSAKey

ASSERTION_TYPE = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"

ASSERTION_LIFETIME_S = 60
"""An assertion is used once and at once. Servers may reject a long lifetime (RFC 7523 §3)."""

CACHED_KEYS_MAX = 16
"""Number of parsed keys that are kept, because validating an RSA key is slow."""

SigningAlgorithm = Literal[
    "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512"
]

_CURVE_ALGORITHMS = {"P-256": "ES256", "P-384": "ES384", "P-521": "ES512"}


def sign_assertion(
    private_key: str, *, client_id: str, audience: str, key_id: str | None, algorithm: str | None
) -> str:
    """Return an assertion with a fresh `jti`.

    Args:
        private_key: In PEM, or as a JWK, whose `kid` and `alg` are the defaults.

    Raises:
        ValueError: The key is unusable. The message contains no part of it.
    """
    key = _parse_key(private_key)
    algorithm = algorithm or key.alg or _CURVE_ALGORITHMS.get(str(key.get("crv")), "RS256")
    key_id = key_id or key.kid
    try:
        assertion: str = private_key_jwt_sign(
            key,
            client_id,
            audience,
            alg=algorithm,
            header={"kid": key_id} if key_id else {},
            expires_in=ASSERTION_LIFETIME_S,
        )
    except JoseError, ValueError:
        raise ValueError(
            f"the key in oauth_private_key_file does not fit the algorithm {algorithm}; correct "
            "oauth_signing_algorithm, or use another key"
        ) from None
    return assertion


@lru_cache(CACHED_KEYS_MAX)
def _parse_key(text: str) -> RSAKey | ECKey:
    for key_type in (RSAKey, ECKey):
        with suppress(JoseError, UnsupportedAlgorithm, ValueError, TypeError, KeyError):
            key = key_type.import_key(json.loads(text) if text.startswith("{") else text)
            if key.is_private:
                return key
    raise ValueError(
        "oauth_private_key_file must contain an unencrypted RSA or EC private key, as PEM or JWK"
    )
