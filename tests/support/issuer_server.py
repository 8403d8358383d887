"""Serves the discovery document and the keys of `support.id_tokens` over HTTPS."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support import id_tokens
from support.json_api import JsonApi, json_api
from support.private_ca import issue_certificates


def describe_issuer(url: str) -> dict[str, Any]:
    """Return a discovery document that is also the JWK Set, so that it suits every request."""
    return {
        "issuer": url,
        "authorization_endpoint": f"{url}/authorize",
        "token_endpoint": f"{url}/token",
        "jwks_uri": f"{url}/keys",
        "keys": [key.as_dict() for key in id_tokens.public_keys()],
    }


@contextmanager
def serve_issuer(folder: Path) -> Iterator[JsonApi]:
    """Start an issuer, and make the node in `folder` trust its certificate from its next start."""
    issue_certificates(folder)
    with (folder / "node.toml").open("a", encoding="utf-8") as file:
        file.write('\n[outgoing]\nca_file = "city.pem"\nproxy = "none"\n')
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "apps.pem", folder / "apps.key")
    with json_api(context) as server:
        server.reply_with(describe_issuer(server.url))
        yield server
