"""A minimal OpenID Connect provider that signs residents in to the node's "My data" page.

A real city has its own. This one implements just enough of the authorization code flow (OpenID
Connect Core §3.1, with PKCE): the portal issues a code to a signed-in user, and this service
exchanges it for an ID token.

    ISSUER=https://… APP=http://… KEY=… SECRET=… uvicorn city.identity:app

ISSUER is this service's URL, and APP is the portal's. KEY is the private JWK that signs ID tokens.
SECRET signs authorization codes and must match the portal's.
"""

import base64
import hmac
import json
import os
import time
from collections.abc import Mapping
from hashlib import sha256
from typing import Annotated, Any

from fastapi import FastAPI, Form, HTTPException
from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import ECKey, OctKey

from city.auth import SECRET

CLIENT_ID = "my-data"
"""The client ID of the "My data" page."""

LEVEL = "demo"
"""The level of assurance (`acr`) of every sign-in. A real city would accept only strong ones."""

CODE_LIFETIME_S = 120
"""Lifetime of an authorization code."""

ISSUER, APP = os.environ.get("ISSUER", ""), os.environ.get("APP", "")

_CODE_KEY = OctKey.import_key(SECRET)

app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None)


def issue_code(person: str, params: Mapping[str, str]) -> str:
    """Issue an authorization code for a user. `params` is the authorization request's query."""
    request_claims = {name: params[name] for name in ("nonce", "code_challenge")}
    claims = request_claims | {"sub": person, "exp": int(time.time()) + CODE_LIFETIME_S}
    return jwt.encode({"alg": "HS256"}, claims, _CODE_KEY)


def _load_signing_key() -> ECKey:
    return ECKey.import_key(json.loads(os.environ["KEY"]))


@app.get("/.well-known/openid-configuration")
def get_configuration() -> dict[str, Any]:
    """Return the OpenID Connect discovery document."""
    return {
        "issuer": ISSUER,
        "authorization_endpoint": f"{APP}/identity",
        "token_endpoint": f"{ISSUER}/token",
        "end_session_endpoint": f"{APP}/identity/sign-out",
        "jwks_uri": f"{ISSUER}/keys",
        "acr_values_supported": [LEVEL],
        "claims_supported": ["sub", "acr", "auth_time"],
    }


@app.get("/keys")
def get_jwks() -> dict[str, Any]:
    """Return the public signing key as a JWK Set."""
    return {"keys": [_load_signing_key().as_dict(private=False)]}


@app.post("/token")
def issue_token(
    code: Annotated[str, Form()], code_verifier: Annotated[str, Form()]
) -> dict[str, Any]:
    """Exchange an authorization code for an ID token, after verifying the PKCE challenge."""
    try:
        code_claims = jwt.decode(code, _CODE_KEY, algorithms=["HS256"]).claims
    except JoseError, ValueError:
        raise HTTPException(400) from None
    challenge = (
        base64.urlsafe_b64encode(sha256(code_verifier.encode()).digest()).rstrip(b"=").decode()
    )
    now_s = int(time.time())
    if code_claims["exp"] < now_s or not hmac.compare_digest(
        challenge, code_claims["code_challenge"]
    ):
        raise HTTPException(400)
    claims = {
        "iss": ISSUER,
        "aud": CLIENT_ID,
        "sub": code_claims["sub"],
        "nonce": code_claims["nonce"],
        "acr": LEVEL,
    }
    times = {"iat": now_s, "auth_time": now_s, "exp": now_s + 600}
    id_token = jwt.encode({"alg": "ES256", "kid": "city"}, claims | times, _load_signing_key())
    return {"id_token": id_token, "access_token": "none", "token_type": "Bearer"}
