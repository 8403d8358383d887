"""Loads and validates the node's configuration file, `node.toml`.

Paths are relative to the file. An unknown key is an error that suggests the closest valid name, so
a misspelt limit never silently keeps its default.
"""

import ipaddress
import os
import re
import tomllib
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields, replace
from datetime import tzinfo
from operator import attrgetter
from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin
from urllib.parse import urlsplit
from zoneinfo import ZoneInfo

import msgspec
from msgspec import Meta

from common.bounded_files import read_file
from common.file_limits import SETTINGS_FILE
from common.paths import is_directory
from common.time_zones import get_system_time_zone
from ledger.errors import Malformed
from ledger.notes import COSIGNATURE_TYPE
from ledger.text_files import decode_text
from ledger.witnesses import VerifierKey, parse_verifier_key
from node.errors import ConfigInvalid, did_you_mean
from node.roles import READER_ROLES
from node.system.files import ENVIRONMENT_PREFIX, read_secret, unavailable

_PORT = re.compile(r"[0-9]{1,5}")


def _setting(default: Any, description: str) -> Any:
    return field(default=default, metadata={"description": description})


@dataclass(frozen=True, slots=True)
class NodeSection:
    """The node's department and file locations."""

    department: str = _setting("", "short name of the department, as in the genesis file; required")
    genesis: str = _setting("genesis.json", "path of the genesis file")
    voters: str = _setting(
        "voters.json", "path of the trust anchor, a voter chain that the node keeps current"
    )
    keys: str = _setting("keys", "directory of the private keys; never included in a backup")
    data: str = _setting("data", "directory of the ledger store")
    tokens: str = _setting("tokens.json", "file of hashed bearer tokens")
    spool: str = _setting("spool", "directory of the encrypted vault and of results in transit")
    host_backup_key: str = _setting(
        "", "for a hosted department: the host's backup key; `concordat-node host` sets it"
    )
    trust_clock: bool = _setting(
        False, "follow every clock jump without `confirm-time`; only for trials with sample data"
    )


@dataclass(frozen=True, slots=True)
class RpcSection:
    """Connections to other nodes."""

    listen: str = _setting("[::]:7400", "host:port to listen on for peers (TLS 1.3)")
    address: str = _setting(
        "", "host:port advertised to peers if the node has moved; empty: the enrolled address"
    )
    tick_ms: Annotated[int, Meta(ge=5)] = _setting(
        50, "length of a consensus tick, in milliseconds"
    )
    election_ticks: Annotated[int, Meta(ge=4)] = _setting(
        10, "election timeout, in ticks; raise it on every voter if disks or networks are slow"
    )
    queue_messages_max: Annotated[int, Meta(ge=16)] = _setting(
        4_096, "maximum messages queued for one peer"
    )
    queue_bytes_max: Annotated[int, Meta(ge=33_554_432)] = _setting(
        67_108_864, "maximum bytes queued for one peer"
    )
    clock_tolerance_ms: Annotated[int, Meta(ge=1_000)] = _setting(
        2_000, "clock skew with a peer above which an alarm is raised, in milliseconds"
    )

    @property
    def election_timeout_s(self) -> float:
        """The shortest election timeout, in seconds. Each one is drawn at random above it."""
        return self.election_ticks * self.tick_ms / 1000


@dataclass(frozen=True, slots=True)
class HttpSection:
    """The HTTP API for applications."""

    listen: str = _setting("127.0.0.1:8400", "host:port to listen on for applications")
    tls_certificate: str = _setting("", "PEM certificate file; empty: plain HTTP, behind a proxy")
    tls_key: str = _setting("", "PEM file of the certificate's private key")
    trusted_proxies: str = _setting(
        "127.0.0.1, ::1",
        "proxies whose X-Forwarded-* headers are honoured: addresses or networks, comma-separated",
    )
    body_bytes_max: Annotated[int, Meta(ge=4_096)] = _setting(
        4_194_304, "maximum size of a request body, in bytes"
    )
    wait_timeout_ms: Annotated[int, Meta(ge=100)] = _setting(
        10_000, "default deadline of a lookup, and the wait for certification, in milliseconds"
    )
    page_max: Annotated[int, Meta(ge=1)] = _setting(500, "maximum items in one page of a list")
    connections_max: Annotated[int, Meta(ge=8)] = _setting(
        4_096, "maximum open connections; capped at half of the file descriptor limit"
    )
    requests_max: Annotated[int, Meta(ge=2)] = _setting(
        1_000, "maximum concurrent write and exchange requests"
    )
    reads_max: Annotated[int, Meta(ge=2)] = _setting(64, "maximum concurrent read requests")
    streams_max: Annotated[int, Meta(ge=1)] = _setting(
        100, "maximum open event streams and downloads"
    )


@dataclass(frozen=True, slots=True)
class LimitsSection:
    """Resource limits. Under overload, requests are rejected with Retry-After (backpressure)."""

    block_records_max: Annotated[int, Meta(ge=1)] = _setting(
        500, "maximum records in a proposed block"
    )
    log_entries_retained: Annotated[int, Meta(ge=10)] = _setting(
        1_000, "certified entries retained in the Raft log; peers further behind use block sync"
    )
    pending_records_max: Annotated[int, Meta(ge=10)] = _setting(
        20_000, "maximum records submitted to this node and not yet in a block"
    )
    pending_bytes_max: Annotated[int, Meta(ge=8_388_608)] = _setting(
        67_108_864, "maximum total size of pending records, in bytes"
    )
    queue_records_max: Annotated[int, Meta(ge=10)] = _setting(
        40_000, "maximum records queued by the leader"
    )
    queue_bytes_max: Annotated[int, Meta(ge=8_388_608)] = _setting(
        134_217_728, "maximum total size of the leader's queue, in bytes"
    )
    exchanges_in_flight_max: Annotated[int, Meta(ge=1)] = _setting(
        2_000, "maximum concurrent exchanges; one department or application may use half"
    )
    result_rows_max: Annotated[int, Meta(ge=1)] = _setting(10_000, "maximum rows in one exchange")
    result_bytes_max: Annotated[int, Meta(ge=1_024)] = _setting(
        16_777_216, "maximum bytes in a query result, or in a service's response that is parsed"
    )
    call_body_bytes_max: Annotated[int, Meta(ge=1_024)] = _setting(
        16_777_216, "maximum bytes in the request body of a service call"
    )
    spool_bytes_max: Annotated[int, Meta(ge=1_048_576)] = _setting(
        4_294_967_296, "maximum bytes of query results in transit, for provider and consumer each"
    )
    export_spool_bytes_max: Annotated[int, Meta(ge=1_048_576)] = _setting(
        68_719_476_736,
        "the same for exports and service calls; one may use a third, and at most 16 GiB",
    )
    source_timeout_ms: Annotated[int, Meta(ge=100)] = _setting(
        5_000, "timeout of a source query, in milliseconds"
    )
    export_timeout_ms: Annotated[int, Meta(ge=100)] = _setting(
        3_600_000, "time allowed for reading an export or a service's response, in milliseconds"
    )


@dataclass(frozen=True, slots=True)
class WitnessSection:
    """Cosigning of this node's checkpoints by external witnesses (C2SP tlog-witness)."""

    interval_ms: Annotated[int, Meta(ge=1_000)] = _setting(
        60_000, "interval between rounds of cosigning requests, in milliseconds"
    )
    timeout_ms: Annotated[int, Meta(ge=100)] = _setting(
        10_000, "timeout of a request to a witness, in milliseconds"
    )


@dataclass(frozen=True, slots=True)
class ConsoleSection:
    """The web console."""

    enabled: bool = _setting(True, "serve the console under /console at `http.listen`")
    time_zone: str = _setting(
        "", "time zone of pages, emails and deadlines, such as Asia/Shanghai; empty: the system's"
    )
    public_url: str = _setting(
        "", "public URL of the node, such as https://data.example or https://city.example/housing"
    )
    issuer: str = _setting(
        "", "URL of the department's OpenID Connect provider; empty: users sign in with tokens"
    )
    client_id: str = _setting("", "OpenID Connect client ID")
    client_secret_file: str = _setting("", "private file or `env:NAME` with the client secret")
    scope: str = _setting("openid profile", "OpenID Connect scopes to request")
    role_claim: str = _setting(
        "groups", "claim that lists a user's groups, such as realm_access.roles"
    )
    my_data_secret_file: str = _setting(
        "", "private file or `env:NAME` with the client secret of /my-data"
    )
    my_data_issuer: str = _setting(
        "", "URL of the issuer of /my-data, the only one to get that secret; required at the portal"
    )
    return_origins: str = _setting(
        "",
        "comma-separated origins to which /my-data returns people, such as https://apps.example; "
        "its pages link back to the first",
    )

    @property
    def zone(self) -> tzinfo:
        """The time zone of pages, emails, and deadlines on the command line."""
        return ZoneInfo(self.time_zone) if self.time_zone else get_system_time_zone()

    @property
    def return_origin_list(self) -> list[str]:
        """The origins in `return_origins`."""
        return self.return_origins.replace(",", " ").split()

    @property
    def base_url(self) -> str:
        """`public_url` without a trailing slash."""
        return self.public_url.rstrip("/")

    @property
    def root_path(self) -> str:
        """The sub-path of `public_url`, such as "/housing", or "" if it has none."""
        return urlsplit(self.base_url).path


@dataclass(frozen=True, slots=True)
class MailSection:
    """Email notifications about pending work and about the node's health."""

    server: str = _setting("", "SMTP server, such as mail.example:587; empty: no email is sent")
    security: Literal["starttls", "tls", "none"] = _setting(
        "starttls", "`starttls`, `tls` (implicit TLS) or `none`"
    )
    sender: str = _setting("", "sender address")
    stewards: str = _setting(
        "", "comma-separated addresses of the stewards, who decide on requests"
    )
    delegates: str = _setting(
        "", "comma-separated addresses of the delegates, who vote on proposals"
    )
    operators: str = _setting(
        "",
        "comma-separated addresses for health warnings; empty: stewards, else delegates",
    )
    user: str = _setting("", "SMTP user name; empty: no authentication")
    password_file: str = _setting("", "private file or `env:NAME` with the SMTP password")
    language: Literal["en", "zh-Hans"] = _setting("en", "language of the emails, `en` or `zh-Hans`")

    @property
    def recipients(self) -> dict[str, tuple[str, ...]]:
        """The addresses for each role's emails. If any are set, health warnings have some."""
        return {
            "operator": split_email_addresses(self.operators or self.stewards or self.delegates),
            "steward": split_email_addresses(self.stewards),
            "delegate": split_email_addresses(self.delegates),
        }


@dataclass(frozen=True, slots=True)
class OutgoingSection:
    """Connections to identity providers, witnesses, HTTP sources and the mail server."""

    proxy: str = _setting(
        "", "URL of a forward proxy for HTTP and HTTPS, or `none`; empty: HTTPS_PROXY, HTTP_PROXY"
    )
    no_proxy: str = _setting(
        "", "domains, addresses and networks to reach directly, comma-separated; empty: NO_PROXY"
    )
    proxy_user: str = _setting("", "user name at the proxy; empty: no authentication")
    proxy_password_file: str = _setting("", "private file or `env:NAME` with the proxy password")
    ca_file: str = _setting(
        "", "PEM file of private certificate authorities to trust in addition to the system's"
    )


@dataclass(frozen=True, slots=True)
class Config:
    """A validated configuration file.

    Attributes:
        peers: Address overrides, by node id.
        witnesses: Verifier keys of external witnesses, by URL.
        hosted_departments: Directory of each department that this node hosts. Each contains its own
            `node.toml`.
        consoles: Console URLs of other departments, by department.
        roles: Console roles, by group at the OpenID Connect provider.
        jwks_mirrors: URL of a copy of an issuer's JWK Set, by issuer URL.
        sources: The raw `[sources]` table, which `node.gateway.sources` parses.
        file: Absolute path of the file. It may be a symlink whose target changes. Paths in the
            configuration are relative to the target's directory.
    """

    node: NodeSection
    rpc: RpcSection
    http: HttpSection
    limits: LimitsSection
    witness: WitnessSection
    console: ConsoleSection
    mail: MailSection
    outgoing: OutgoingSection
    peers: Mapping[str, str]
    witnesses: Mapping[str, tuple[VerifierKey, ...]]
    hosted_departments: Mapping[str, str]
    consoles: Mapping[str, str]
    roles: Mapping[str, str]
    jwks_mirrors: Mapping[str, str]
    sources: Mapping[str, Any]
    file: Path

    @property
    def base(self) -> Path:
        """The directory of the configuration file. Symlinks are resolved on each access."""
        return self.file.resolve().parent

    def path(self, value: str) -> Path:
        """Resolve a configured path, including its symlinks.

        Use this for files that the node opens once. For a file that may be replaced while the node
        runs, use `base / value`.
        """
        return (self.base / value).resolve()

    def read_secret(self, setting: str) -> str:
        """Read the secret that a setting such as "mail.password_file" refers to; "" if it is unset.

        Raises:
            ConfigInvalid: See `node.system.files.read_secret`.
        """
        value = attrgetter(setting)(self)
        return read_secret(setting, value, self.base) if value else ""


SECTIONS: dict[str, type] = {
    "node": NodeSection,
    "rpc": RpcSection,
    "http": HttpSection,
    "limits": LimitsSection,
    "witness": WitnessSection,
    "console": ConsoleSection,
    "mail": MailSection,
    "outgoing": OutgoingSection,
}

SECRET_SETTINGS = tuple(
    f"{section}.{entry.name}"
    for section, schema in SECTIONS.items()
    for entry in fields(schema)
    if ENVIRONMENT_PREFIX in entry.metadata["description"]
)
"""The settings that `Config.read_secret` reads."""

TABLES = (
    "peers",
    "sources",
    "witnesses",
    "hosted_departments",
    "consoles",
    "roles",
    "jwks_mirrors",
)
"""Sections whose keys the operator chooses."""


INSTALLED_CONFIG = Path("/var/lib/concordat/node.toml")
"""The configuration of the node that runs as a system service."""


def default_config_path() -> Path:
    """Return `node.toml` in the working directory, falling back to the installed one."""
    local = Path("node.toml")
    exists = os.path.exists(local)  # also False if the directory is not accessible
    return INSTALLED_CONFIG if is_directory(INSTALLED_CONFIG.parent) and not exists else local


def load_config(path: Path) -> Config:
    """Read and validate a configuration file.

    Raises:
        ConfigInvalid: The file is unreadable or invalid. The message names the file and the key.
    """
    try:
        content = tomllib.loads(decode_text(read_file(path, SETTINGS_FILE)))
    except FileNotFoundError as error:
        raise ConfigInvalid(
            f"cannot read {path}: {error.strerror}",
            remedy=(
                "Pass the node's configuration with --config, or change to its directory. If "
                "that directory is lost, `concordat-node restore` creates a new node from a "
                "backup."
            ),
        ) from None
    except OSError as error:
        remedy = unavailable(error).remedy
        raise ConfigInvalid(f"cannot read {path}: {error.strerror}", remedy=remedy) from None
    except (ValueError, RecursionError) as error:
        raise ConfigInvalid(f"{path} is not valid TOML: {error}") from None
    known = [*SECTIONS, *TABLES]
    for name in content:
        if name not in known:
            raise ConfigInvalid(f"{path}: unknown section [{name}]{did_you_mean(name, known)}")
    sections: dict[str, Any] = {
        name: parse_table(f"{path}: {name}", content.get(name, {}), section)
        for name, section in SECTIONS.items()
    }
    config = Config(
        **sections,
        peers=_parse_peers(path, content.get("peers", {})),
        witnesses=_parse_witnesses(path, content.get("witnesses", {})),
        hosted_departments=_parse_string_table(
            path, "hosted_departments", content.get("hosted_departments", {})
        ),
        consoles=_parse_consoles(path, content.get("consoles", {})),
        roles=_parse_string_table(path, "roles", content.get("roles", {})),
        jwks_mirrors=_parse_mirrors(path, content.get("jwks_mirrors", {})),
        sources=parse_value(f"{path}: sources", content.get("sources", {}), dict),
        file=path.absolute(),
    )
    if not config.node.department:
        raise ConfigInvalid(f"{path}: node.department is missing")
    for name, address in (("rpc.listen", config.rpc.listen), ("http.listen", config.http.listen)):
        parse_address(f"{path}: {name}", address)
    if config.rpc.address:
        parse_address(f"{path}: rpc.address", config.rpc.address)
    if bool(config.http.tls_certificate) != bool(config.http.tls_key):
        raise ConfigInvalid(f"{path}: http.tls_certificate and http.tls_key must be set together")
    try:
        parse_trusted_networks(config.http.trusted_proxies)
    except ValueError as error:
        raise ConfigInvalid(f"{path}: http.trusted_proxies: {error}") from None
    _check_console(path, config)
    _check_outgoing(path, config.outgoing)
    if config.mail.server:
        _check_mail(path, config)
    return config


def apply_reloadable(running: Config, loaded: Config) -> tuple[Config, list[str]]:
    """Apply the reloadable settings of a changed file to the running configuration.

    `[peers]`, `[sources]` and `[http]` are reloadable, except for `http.listen` and switching TLS
    on or off.

    Returns:
        The new configuration, and the names of changed settings that require a restart.
    """
    http = replace(loaded.http, listen=running.http.listen)
    if bool(http.tls_certificate) != bool(running.http.tls_certificate):
        files = {name: getattr(running.http, name) for name in ("tls_certificate", "tls_key")}
        http = replace(http, **files)
    config = replace(running, http=http, peers=loaded.peers, sources=loaded.sources)
    needs_restart = [name for name in TABLES if getattr(config, name) != getattr(loaded, name)]
    for section, schema in SECTIONS.items():
        current, requested = getattr(config, section), getattr(loaded, section)
        needs_restart += [
            f"{section}.{entry.name}"
            for entry in fields(schema)
            if getattr(current, entry.name) != getattr(requested, entry.name)
        ]
    return config, needs_restart


def parse_trusted_networks(setting: str) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    """Parse `http.trusted_proxies`. Raises ValueError for an invalid IP address or network."""
    return [ipaddress.ip_network(entry.strip()) for entry in setting.split(",") if entry.strip()]


def parse_address(setting: str, address: str) -> tuple[str, int]:
    """Split "host:port". Raises ConfigInvalid with a message that starts with `setting`."""
    host, _, port = address.rpartition(":")
    if not host or not _PORT.fullmatch(port) or not int(port) < 65536:
        raise ConfigInvalid(f"{setting} = {address!r} is not host:port")
    return host.strip("[]"), int(port)


def parse_value(name: str, value: object, expected: Any) -> Any:
    """Validate a TOML value against a type annotation with `msgspec.convert`.

    Args:
        name: Name of the setting in error messages, such as "node.toml: rpc.tick_ms".
        expected: Any type that msgspec supports, including `Annotated` constraints.

    Raises:
        ConfigInvalid: The value has the wrong type or violates a constraint.
    """
    try:
        return msgspec.convert(value, expected)
    except msgspec.ValidationError as error:
        problem = str(error).replace(" | null", "")  # TOML has no null
        for option in (expected, *get_args(expected)):
            if get_origin(option) is Literal:  # msgspec does not list the choices
                problem = f"Expected one of {', '.join(map(repr, get_args(option)))}"
        raise ConfigInvalid(f"{name} = {value!r}: {problem}") from None


def parse_table[T](name: str, value: object, schema: type[T]) -> T:
    """Convert a TOML table to a dataclass whose fields declare the settings.

    Args:
        name: Name of the table in error messages, such as "node.toml: rpc".
        schema: The dataclass. Fields without a default are required.

    Raises:
        ConfigInvalid: A setting is unknown, invalid or missing. The message for an unknown
            setting suggests the closest valid one.
    """
    declared = {entry.name: entry for entry in fields(schema)}  # type: ignore[arg-type]
    settings = {}
    for key, raw_value in parse_value(name, value, dict).items():
        if key not in declared:
            suggestion = did_you_mean(key, list(declared))
            raise ConfigInvalid(f"{name}.{key} is an unknown setting{suggestion}")
        settings[key] = parse_value(f"{name}.{key}", raw_value, declared[key].type)
    for key, entry in declared.items():
        if key not in settings and entry.default is MISSING:
            raise ConfigInvalid(f"{name}.{key} is missing")
    return schema(**settings)


def _parse_string_table(path: Path, name: str, value: object) -> dict[str, str]:
    table = parse_value(f"{path}: {name}", value, dict)
    return {key: parse_value(f"{path}: {name}.{key}", item, str) for key, item in table.items()}


def _parse_peers(path: Path, value: object) -> dict[str, str]:
    """Parse `[peers]`: addresses that override those in the genesis, by node id."""
    peers = _parse_string_table(path, "peers", value)
    for node_id, address in peers.items():
        if len(node_id) != 64:
            message = f"{path}: peers.{node_id} is not a node id of 64 hexadecimal digits"
            raise ConfigInvalid(message)
        parse_address(f"{path}: peers.{node_id[:16]}…", address)
    return peers


def _parse_consoles(path: Path, value: object) -> dict[str, str]:
    consoles = _parse_string_table(path, "consoles", value)
    for name, url in consoles.items():
        if not url.startswith(("https://", "http://")):
            raise ConfigInvalid(f"{path}: consoles.{name} = {url!r} is not a URL")
    return {name: url.rstrip("/") for name, url in consoles.items()}


def _parse_mirrors(path: Path, value: object) -> dict[str, str]:
    mirrors = _parse_string_table(path, "jwks_mirrors", value)
    for issuer, url in mirrors.items():
        if not url.startswith("https://"):
            raise ConfigInvalid(f"{path}: jwks_mirrors: the mirror of {issuer} is not an HTTPS URL")
    return mirrors


def _check_outgoing(path: Path, outgoing: OutgoingSection) -> None:
    if "@" in outgoing.proxy:
        raise ConfigInvalid(
            f"{path}: outgoing.proxy must not contain credentials; use outgoing.proxy_user and "
            "outgoing.proxy_password_file"
        )
    if bool(outgoing.proxy_user) != bool(outgoing.proxy_password_file):
        raise ConfigInvalid(
            f"{path}: outgoing.proxy_user and outgoing.proxy_password_file must be set together"
        )


TOP_LEVEL_PATHS = re.compile(
    "/(catalogue|cgi-bin|checkpoint|console|docs|healthz|my-data|r1|readyz|redoc|tile|ui|v1|v2"
    "|verify)(?=/|$)"
)
"""The first segments of the node's routes. A sub-path that began with one would be ambiguous."""

_PUBLIC_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:[0-9]+)?(/(?!\.)[\w.~-]+)*/?")


def _check_public_url(path: Path, console: ConsoleSection) -> None:
    if not (_PUBLIC_URL.fullmatch(console.public_url) and console.root_path.isascii()):
        raise ConfigInvalid(
            f"{path}: console.public_url = {console.public_url!r} is not a URL such as "
            "https://city.example/housing; its path may contain only a-z, A-Z, 0-9 and . _ ~ -"
        )
    if taken := TOP_LEVEL_PATHS.match(console.root_path):
        raise ConfigInvalid(
            f"{path}: the path of console.public_url cannot begin with {taken[0]}, which the node "
            "serves itself; omit it, or choose another sub-path"
        )


def _check_console(path: Path, config: Config) -> None:
    console = config.console
    if console.public_url:
        _check_public_url(path, console)
    if console.issuer and not (console.client_id and console.public_url):
        raise ConfigInvalid(
            f"{path}: console.issuer requires console.client_id and console.public_url"
        )
    if console.my_data_secret_file and not console.my_data_issuer:
        raise ConfigInvalid(
            f"{path}: console.my_data_secret_file requires console.my_data_issuer, the URL of the "
            "issuer that the secret is for"
        )
    for origin in console.return_origin_list:
        if not re.fullmatch(r"https?://[\w.:\[\]-]+", origin, re.ASCII):
            raise ConfigInvalid(
                f"{path}: console.return_origins has {origin!r}; specify only the scheme, host and "
                "port, such as https://apps.example"
            )
    for group, role in config.roles.items():
        if role not in READER_ROLES:
            suggestion = did_you_mean(role, READER_ROLES)
            raise ConfigInvalid(f"{path}: roles.{group} = {role!r} is not a valid role{suggestion}")
    try:
        if console.time_zone:
            ZoneInfo(console.time_zone)
    except OSError, ValueError, KeyError:
        raise ConfigInvalid(
            f"{path}: console.time_zone = {console.time_zone!r} is not a time zone known to this "
            "system, such as Asia/Shanghai"
        ) from None


_MAIL_ADDRESS = re.compile(r"[^\s@,;<>\"]+@[^\s@,;<>\"]+")


def split_email_addresses(value: str) -> tuple[str, ...]:
    """Split a comma-separated list of email addresses."""
    return tuple(filter(None, map(str.strip, value.split(","))))


def _check_mail(path: Path, config: Config) -> None:
    mail = config.mail
    parse_address(f"{path}: mail.server", mail.server)
    for name in ("sender", "stewards", "delegates", "operators"):
        for address in split_email_addresses(getattr(mail, name)):
            if not (address.isascii() and _MAIL_ADDRESS.fullmatch(address)):
                raise ConfigInvalid(f"{path}: mail.{name}: {address!r} is not an email address")
    has_recipients = mail.recipients["operator"]
    if len(split_email_addresses(mail.sender)) != 1 or not has_recipients:
        raise ConfigInvalid(
            f"{path}: mail.server requires one mail.sender, and mail.stewards, mail.delegates or "
            "mail.operators"
        )
    if bool(mail.user) != bool(mail.password_file):
        raise ConfigInvalid(f"{path}: mail.user and mail.password_file must be set together")
    if mail.user and mail.security == "none":
        raise ConfigInvalid(f"{path}: mail.security = 'none' would send the password unencrypted")
    if not (config.console.enabled and config.console.public_url):
        raise ConfigInvalid(
            f"{path}: mail.server requires console.public_url, because emails link to the console"
        )


def load_hosted_config(host: Config, department: str) -> Config:
    """Load the configuration of a department that `host` hosts.

    Only its `[node]`, `[sources]` and `[mail]` sections, `console.public_url` and the sizes of
    the spools in `[limits]` take effect. All other settings come from the host.

    Raises:
        ConfigInvalid: The department is not hosted here, or its file is missing or invalid.
        Unavailable: Its directory cannot be accessed.
    """
    if department not in host.hosted_departments:
        suggestion = (
            did_you_mean(department, list(host.hosted_departments))
            if host.hosted_departments
            else ""
        )
        raise ConfigInvalid(
            f"{host.file}: [hosted_departments] does not list {department}{suggestion}"
        )
    path = host.base / host.hosted_departments[department] / "node.toml"
    try:
        path.stat()
    except FileNotFoundError:
        raise ConfigInvalid(
            f"{host.file}: hosted_departments.{department}: {path} does not exist",
            remedy=(
                "If the directory has moved, correct this setting. If it is lost, restore it "
                "from its own backup with `concordat-node restore`."
            ),
        ) from None
    except OSError as error:
        raise unavailable(error, path) from None
    config = load_config(path)
    if config.node.department != department:
        raise ConfigInvalid(
            f"{config.file} belongs to {config.node.department}, not to {department}",
            remedy=(
                f"Correct [hosted_departments] in {host.file}: each department needs its own "
                "directory."
            ),
        )
    files: dict[str, Any] = {
        name: str(host.base / value)
        for name in ("ca_file", "proxy_password_file")
        if (value := getattr(host.outgoing, name)) and not value.startswith(ENVIRONMENT_PREFIX)
    }
    return replace(config, outgoing=replace(host.outgoing, **files))


def _parse_witnesses(path: Path, value: object) -> dict[str, tuple[VerifierKey, ...]]:
    """Parse `[witnesses]`: space-separated verifier keys by URL. Raises ConfigInvalid."""
    witnesses: dict[str, tuple[VerifierKey, ...]] = {}
    for url, text in _parse_string_table(path, "witnesses", value).items():
        try:
            keys = tuple(parse_verifier_key(key) for key in text.split())
        except Malformed as error:
            raise ConfigInvalid(f"{path}: witnesses: {error}") from None
        if not keys or any(key.signature_type != COSIGNATURE_TYPE for key in keys):
            raise ConfigInvalid(f"{path}: witnesses: {url} needs Ed25519 cosignature keys")
        if not url.startswith(("https://", "http://")):
            raise ConfigInvalid(f"{path}: witnesses: {url} is not a URL")
        witnesses[url.rstrip("/")] = keys
    return witnesses
