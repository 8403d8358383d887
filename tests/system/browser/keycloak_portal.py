"""A portal for one browser that signs in at Keycloak, as docs/guides/keycloak.md describes."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlencode

import httpx2


@contextmanager
def run_portal(url: str, issuer: str, secret: str, *, my_data: str) -> Iterator[None]:
    endpoints = f"{issuer}/protocol/openid-connect"
    client = {"client_id": "portal", "redirect_uri": f"{url}/callback"}
    end_session_url = f"{my_data}/end-session?return_to={url}/"
    id_tokens: list[str] = []

    def find_redirect(request: httpx2.URL) -> str:
        if request.path == "/sign-in":
            query = client | {"response_type": "code", "scope": "openid", "prompt": "login"}
            return f"{endpoints}/auth?{urlencode(query)}"
        if request.path == "/callback":
            form = client | {"grant_type": "authorization_code", "code": request.params["code"]}
            form["client_secret"] = secret
            response = httpx2.post(
                f"{endpoints}/token", data=form, trust_env=False, verify=False, timeout=120
            )
            id_tokens.append(response.json()["id_token"])
            return end_session_url
        if request.path == "/sign-out":
            query = {"id_token_hint": id_tokens.pop(), "post_logout_redirect_uri": end_session_url}
            return f"{endpoints}/logout?{urlencode(query)}"
        return ""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            location = find_redirect(httpx2.URL(self.path))
            self.send_response(303 if location else 200)
            self.send_header(
                *(("Location", location) if location else ("Content-Type", "text/html"))
            )
            self.send_header("Cache-Control", "no-store")
            self.end_headers()
            action = "out" if id_tokens else "in"
            links = f'<a href="{my_data}">My data</a> <a href="/sign-{action}">Sign {action}</a>'
            self.wfile.write(links.encode())

        def log_message(self, *_: Any) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", httpx2.URL(url).port or 80), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()
