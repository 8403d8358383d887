"""Ed25519 keys in a PKCS#11 token, such as a hardware security module (HSM).

Tokens and keys are named by PKCS#11 URIs (RFC 7512). Signing is synchronous, like signing with a
key file, so three mechanisms protect the event loop from a slow or unresponsive token:

- Every call into a module runs on that module's own thread, and the caller waits with a timeout.
- Each key has a circuit breaker. After a failure, `Pkcs11Signer.sign` fails immediately until
  `Pkcs11Signer.probe` has succeeded.
- `Pkcs11Signer.delay_s` tells callers how long to pause so that the loop has time for other work.
"""

import asyncio
import re
import secrets
import stat
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from urllib.parse import quote, unquote

from ledger.signatures import PUBLIC_KEY_BYTES, is_valid_signature
from node.errors import ConfigInvalid, NodeError, SigningUnavailable
from node.system.files import ENVIRONMENT_PREFIX, INVOKING_UID, read_secret

SCHEME = "pkcs11:"

LOOP_TIMEOUT_S = 0.2
"""How long the event loop waits for a signature. It is well below the default election timeout."""

TIMEOUT_S = 10.0
"""How long any other thread waits for a token, which includes logging in."""

LOOP_SHARE = 1 / 3
"""The fraction of its time that the event loop may spend waiting for one kind of signature."""

LOOP_BURST_S = 0.1
"""The period over which `LOOP_SHARE` is averaged."""

PROBE_MESSAGE = b"concordat key probe\n"
"""What a key signs to show that it works. It is not a statement of any format."""

_EXAMPLE = "pkcs11:token=LABEL?module-path=/path/to/module.so&pin-source=/path/to/pin"
_ED25519_PARAMETERS = bytes.fromhex("06032b6570")  # the DER-encoded OID 1.3.101.112 (RFC 8410)
_ACCESS_REMEDY = "Check that the token is connected, and that the node's user has access to it."
_PIN_REMEDY = (
    "Correct the PIN. A rejected PIN is not tried again until it changes or the node restarts, "
    "because the token would lock."
)


@dataclass(frozen=True, slots=True)
class Pkcs11Uri:
    """The supported subset of a PKCS#11 URI (RFC 7512 §2.3).

    Attributes:
        token: The token's label.
        module_path: The absolute path of the vendor's shared library.
        pin_source: The absolute path of a file that contains the user PIN, or `env:VARIABLE`.
        label: The label of a key (the attribute `object`), or empty if the URI names a token.
    """

    token: str
    module_path: str
    pin_source: str
    label: str = ""

    @classmethod
    def parse(cls, text: str) -> Pkcs11Uri:
        """Parse a URI. Raises `ConfigInvalid`, without repeating a PIN that it may contain."""

        def invalid(problem: str) -> ConfigInvalid:
            return ConfigInvalid(f"the PKCS#11 URI {problem}", remedy=f"Use the form {_EXAMPLE}")

        if not text.startswith(SCHEME):
            raise invalid(f"does not start with {SCHEME}")
        path, _, query = text.removeprefix(SCHEME).partition("?")
        pairs = [part.partition("=") for part in (*path.split(";"), *query.split("&")) if part]
        values = {name: unquote(value) for name, _, value in pairs}
        if unknown := sorted(values.keys() - {"token", "object", "module-path", "pin-source"}):
            raise invalid(f"has the unsupported attribute {unknown[0]}")
        if len(values) < len(pairs):
            raise invalid("repeats an attribute")
        if not values.get("token"):
            raise invalid("has no token attribute")
        if not values.get("module-path", "").startswith("/"):
            raise invalid("needs an absolute path in module-path")
        pin_source = re.sub("^file:/+", "/", values.get("pin-source", ""))
        if not pin_source.startswith(("/", ENVIRONMENT_PREFIX)):
            raise invalid("needs an absolute path or env:VARIABLE in pin-source")
        return cls(values["token"], values["module-path"], pin_source, values.get("object", ""))

    def __str__(self) -> str:
        label = f";object={quote(self.label, safe='')}" if self.label else ""
        pin_source = quote(self.pin_source, safe="/:")
        query = f"module-path={quote(self.module_path)}&pin-source={pin_source}"
        return f"{SCHEME}token={quote(self.token, safe='')}{label}?{query}"


def select_token(choice: str | None, current: Pkcs11Uri | None = None) -> Pkcs11Uri | None:
    """Return the token for new keys, or None for key files. Raises `ConfigInvalid`.

    Args:
        choice: A token's URI, "none" for key files, or None to keep `current`.
    """
    if choice is None:
        return current
    return None if choice == "none" else replace(Pkcs11Uri.parse(choice), label="")


def require_token_choice(choice: str | None, previous: Pkcs11Uri | None) -> Pkcs11Uri | None:
    """Like `select_token`, but refuse to default to `previous`, which may be forged.

    A URI names a library that this process would run, possibly while it holds a recovery key.
    """
    if choice is None and previous is not None:
        raise ConfigInvalid(
            f"the old node's keys were in the token {previous}",
            remedy="Pass --pkcs11 with the URI of a token whose module-path you trust, or `none` "
            "for key files.",
        )
    return select_token(choice)


def resolve_library(path: str) -> str:
    """Return the real path of a module that no other user could have written.

    Key files name the module, so the node's user could otherwise make root run any code.

    Raises:
        SigningUnavailable: Another user owns or can write to the file or one of its directories.
        OSError: The file does not exist.
    """
    library = Path(path).resolve(strict=True)
    for part in (library, *library.parents):
        status = part.stat()
        is_shared = status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
        if status.st_uid not in (0, INVOKING_UID) or is_shared:
            raise SigningUnavailable(
                f"the module {path} is not loaded, because another user can change {part}",
                remedy="Install the module in a directory that only root can write to.",
            )
    return str(library)


class _Module:
    """A PKCS#11 module, and the only thread that calls it. One call is in progress at a time.

    Attributes:
        paused_until_s: By kind of signature, the monotonic time until which the loop should pause.
    """

    def __init__(self, path: str) -> None:
        self.paused_until_s: dict[str, float] = {}
        self._path = path
        self._library: Any = None
        self._sessions: dict[str, Any] = {}
        self._keys: dict[Pkcs11Uri, Any] = {}
        self._rejected_pins: dict[str, str] = {}
        self._idle = threading.Lock()
        self._overdue: Future[Any] | None = None
        self._jobs: SimpleQueue[tuple[Pkcs11Uri, Callable[[], Any], Future[Any]]] = SimpleQueue()
        # An executor would join its thread at exit, and so hang together with the token.
        threading.Thread(target=self._serve, name="pkcs11", daemon=True).start()

    def call[T](self, uri: Pkcs11Uri, job: Callable[[], T], timeout_s: float = TIMEOUT_S) -> T:
        """Run `job` on the module's thread and return its result. Raises `SigningUnavailable`."""
        deadline_s = time.monotonic() + timeout_s
        is_stuck = self._overdue is not None and not self._overdue.done()
        if not is_stuck and self._idle.acquire(timeout=timeout_s):
            future: Future[T] = Future()
            self._jobs.put((uri, job, future))
            with suppress(TimeoutError):
                return future.result(max(0.0, deadline_s - time.monotonic()))
            self._overdue = future
        raise SigningUnavailable(
            f"the token {uri.token} did not respond in time",
            remedy="Check the token's load and its network connection. If its module hangs "
            "although the token works again, restart the node.",
        )

    def _serve(self) -> None:
        while True:
            uri, job, future = self._jobs.get()
            try:
                future.set_result(job())
            except Exception as error:  # noqa: BLE001 - any failure of a module must reach the caller
                self._disconnect(uri, error)
                future.set_exception(_describe_failure(uri, error))
            self._idle.release()

    # The remaining methods run on the module's thread.

    def get_key(self, uri: Pkcs11Uri) -> Any:
        """Return a private key, and log in first if necessary."""
        if uri not in self._keys:
            session = self.get_session(uri)
            private = _import_library().ObjectClass.PRIVATE_KEY
            self._keys[uri] = session.get_key(object_class=private, label=uri.label)
        return self._keys[uri]

    def get_session(self, uri: Pkcs11Uri) -> Any:
        """Return the session with a token, and log in first if necessary."""
        if uri.token in self._sessions:
            return self._sessions[uri.token]
        pkcs11, pin = _import_library(), read_secret("pin-source", uri.pin_source, Path("/"))
        if not pin or pin == self._rejected_pins.get(uri.token):
            raise SigningUnavailable(
                f"the PIN of the token {uri.token} is wrong", remedy=_PIN_REMEDY
            )
        if self._library is None:
            self._library = pkcs11.lib(resolve_library(self._path))
        if not self._sessions:  # many modules look for tokens only when they are initialized
            with suppress(pkcs11.PKCS11Error):
                self._library.finalize()
            self._library.initialize()
        token = self._library.get_token(token_label=uri.token)
        if token.flags & (pkcs11.TokenFlag.USER_PIN_FINAL_TRY | pkcs11.TokenFlag.USER_PIN_LOCKED):
            raise SigningUnavailable(
                f"the token {uri.token} is locked, or one more wrong PIN would lock it",
                remedy="Check the PIN. Then log in or unlock the token with its own tools.",
            )
        try:
            self._sessions[uri.token] = token.open(rw=True, user_pin=pin)
        except pkcs11.PinIncorrect, pkcs11.PinInvalid, pkcs11.PinLenRange:
            self._rejected_pins[uri.token] = pin
            raise SigningUnavailable(
                f"the PIN of the token {uri.token} is wrong", remedy=_PIN_REMEDY
            ) from None
        return self._sessions[uri.token]

    def _disconnect(self, uri: Pkcs11Uri, error: Exception) -> None:
        """Forget a key after a failure, and its session unless another key still works."""
        self._keys.pop(uri, None)
        if type(error).__name__ in ("ObjectHandleInvalid", "KeyHandleInvalid"):
            # The token may have been removed so briefly that its other keys keep working. This
            # key would then never be found again in the same session.
            self._keys = {key: value for key, value in self._keys.items() if key.token != uri.token}
        if uri.token in self._sessions and all(key.token != uri.token for key in self._keys):
            with suppress(Exception):
                self._sessions.pop(uri.token).close()


_modules: dict[str, _Module] = {}
_modules_lock = threading.Lock()


def _get_module(path: str) -> _Module:
    """Return the module at `path`. Its initialization and logins apply to the whole process."""
    with _modules_lock:
        if path not in _modules:
            _modules[path] = _Module(path)
        return _modules[path]


def _import_library() -> Any:
    try:
        import pkcs11
    except ImportError:
        raise SigningUnavailable(
            "keys in a PKCS#11 token need the package python-pkcs11",
            remedy="Install Concordat with its extra `pkcs11`.",
        ) from None
    return pkcs11


def _describe_failure(uri: Pkcs11Uri, error: Exception) -> SigningUnavailable:
    if isinstance(error, NodeError):
        return SigningUnavailable(str(error), remedy=error.remedy)
    name = type(error).__name__
    problem = {
        "NoSuchToken": "was not found",
        "NoSuchKey": f"has no key {uri.label}",
        "MechanismInvalid": "does not support Ed25519",
    }.get(name, f"failed: {name} {error}".strip())
    return SigningUnavailable(f"the token {uri.token} {problem}", remedy=_ACCESS_REMEDY)


def _is_on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class Pkcs11Signer:
    """An Ed25519 private key in a token. The token is not contacted until the key is used.

    Args:
        kind: What the key signs. Keys of one kind share their part of the event loop's time.

    Attributes:
        failure: Why the circuit breaker is open, or None if it is closed.
    """

    def __init__(self, uri: Pkcs11Uri, public_key: bytes, *, kind: str) -> None:
        self.uri = uri
        self.public_key = public_key
        self.failure: SigningUnavailable | None = None
        self._kind = kind
        self._module = _get_module(uri.module_path)

    @classmethod
    def generate(cls, token: Pkcs11Uri, *, kind: str) -> Pkcs11Signer:
        """Generate a sensitive, non-extractable key in a token. Raises `SigningUnavailable`."""
        key_id, module = secrets.token_bytes(8), _get_module(token.module_path)
        uri = replace(token, label=f"concordat-{kind}-{key_id.hex()}")

        def generate() -> bytes:
            pkcs11 = _import_library()
            attribute = pkcs11.Attribute
            public, _ = module.get_session(uri).generate_keypair(
                pkcs11.KeyType.EC_EDWARDS,
                id=key_id,
                label=uri.label,
                store=True,
                capabilities=pkcs11.MechanismFlag.SIGN | pkcs11.MechanismFlag.VERIFY,
                mechanism=pkcs11.Mechanism.EC_EDWARDS_KEY_PAIR_GEN,
                public_template={attribute.EC_PARAMS: _ED25519_PARAMETERS},
                private_template={attribute.SENSITIVE: True, attribute.EXTRACTABLE: False},
            )
            # Some modules wrap the point in a DER OCTET STRING.
            return bytes(public[attribute.EC_POINT][-PUBLIC_KEY_BYTES:])

        return cls(uri, module.call(uri, generate), kind=kind)

    @property
    def delay_s(self) -> float:
        """Seconds until the event loop is within its `LOOP_SHARE` again, or 0."""
        return max(0.0, self._module.paused_until_s.get(self._kind, 0.0) - time.monotonic())

    def check_available(self) -> None:
        """Raise `SigningUnavailable` if the circuit breaker is open."""
        if (failure := self.failure) is not None:
            raise SigningUnavailable(str(failure), remedy=failure.remedy)

    def sign(self, message: bytes) -> bytes:
        """Return the verified 64-byte signature over `message`. Raises `SigningUnavailable`."""
        self.check_available()
        is_on_loop, started_s = _is_on_event_loop(), time.monotonic()
        try:
            signature = self._sign(message, LOOP_TIMEOUT_S if is_on_loop else TIMEOUT_S)
        except SigningUnavailable as error:
            self.failure = error
            raise
        if is_on_loop:
            paused_until_s = self._module.paused_until_s
            start_s = max(paused_until_s.get(self._kind, 0.0), started_s - LOOP_BURST_S)
            paused_until_s[self._kind] = start_s + (time.monotonic() - started_s) / LOOP_SHARE
        return signature

    def probe(self) -> None:
        """Log in if necessary and sign a test message, then update `failure`. Blocking."""
        try:
            self._module.call(self.uri, lambda: self._module.get_key(self.uri))
            self._sign(PROBE_MESSAGE, LOOP_TIMEOUT_S)
        except SigningUnavailable as error:
            self.failure = error
        else:
            self.failure = None

    def destroy(self) -> None:
        """Delete the key pair from the token. Raises `SigningUnavailable`."""

        def destroy() -> None:
            template = {_import_library().Attribute.LABEL: self.uri.label}
            for stored in list(self._module.get_session(self.uri).get_objects(template)):
                stored.destroy()

        self._module.call(self.uri, destroy, LOOP_TIMEOUT_S if _is_on_event_loop() else TIMEOUT_S)

    def _sign(self, message: bytes, timeout_s: float) -> bytes:
        def sign() -> bytes:
            mechanism = _import_library().Mechanism.EDDSA
            signature: bytes = self._module.get_key(self.uri).sign(message, mechanism=mechanism)
            if not is_valid_signature(self.public_key, message, signature):
                raise SigningUnavailable(
                    f"the key {self.uri.label} in the token {self.uri.token} is not the key "
                    f"{self.public_key.hex()[:16]}… that this node was given",
                    remedy="Connect the token in which this node's keys were generated.",
                )
            return signature

        return self._module.call(self.uri, sign, timeout_s)
