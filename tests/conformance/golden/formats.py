"""Describes the formats and rules of the current code, as parts of a snapshot (`interfaces.py`).

A fact about a format has the form `field: alternative`, followed by `(rules N)` if the code
declares the rules version that introduced it.
"""

import dataclasses
import inspect
import pkgutil
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from hashlib import sha256
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec
from msgspec import inspect as types
from support.peer_formats import JSON_PEER_FORMATS, SEALED_PEER_FORMATS

from audit.proofs.format import JsonObject
from contracts.consortium import RULES_SUPPORTED, SETTINGS
from contracts.membership import ACTIONS
from contracts.registry import CONTRACTS, Contract
from ledger import store_keys
from ledger.codec import Decoder, Format, encode
from node.replication.peers.frames import FrameType

Entry = tuple[str, str, str]
"""A part's name, "offers", "requires" or "kind", and one fact."""

PACKAGES = ("ledger", "consensus", "contracts", "common", "audit", "node")

SEALED = (
    "audit.proofs.format.BlockPart",
    "audit.proofs.format.CertificatePart",
    "audit.proofs.format.RecordPart",
    "audit.proofs.format.StatePart",
    "audit.proofs.format.VoterChain",
    "ledger.blocks.",
    "ledger.checkpoints.",
    "ledger.records.RecordLeaf",
    "ledger.records._Envelope",
)
"""Formats and modules that never change, besides `SEALED_PEER_FORMATS`. Nor does what they nest."""

PROOF_ENVELOPE = "audit.proofs.format.Proof"
"""Gains no members, but its statement can be of a new kind."""

PLAIN_FORMATS = (
    "audit.sources.mirror_source.MirrorStatus",
    "node.replication.replica.ports.Watermark",
)
"""Formats that are neither arrays nor strict, and that no call of a decoder names."""

TRANSIENT_MODULES = ("node.web.console.", "audit.verify.segments")
"""Their structs are cookies, or pass between the processes of one command."""

NOT_RULES = re.compile(
    r"CACHE|EXAMPLES|RULES_SUPPORTED|INSPECTED_BYTES_MAX|TILE_ROOTS_MAX|END_NAMES|TRACKED_KINDS|"
    r"NAME_LENGTH_MAX|DISTINGUISHING_TERMS|_FIXED_SETTINGS"
)
"""Matches the constants in `contracts` and `ledger` that are no rules, or grow with a format."""

_COMPOUND = (types.StructType, types.NamedTupleType, types.DataclassType)


def describe_formats() -> Iterator[Entry]:
    """Describe everything that nodes must agree on, exchange or store."""
    formats = find_formats()
    for name, info in formats.items():
        yield from describe_struct(f"format {name}", info, get_kind(name))
    for describe in (_decoders, _rules, _constants, _domains, _store_keys, _peer_protocol):
        yield from describe()


# Finding the formats.


@cache
def read_sources() -> Mapping[ModuleType, str]:
    """Import every module that can define a format, and return its source."""
    names = [
        module.name
        for package in PACKAGES
        for module in pkgutil.walk_packages(import_module(package).__path__, f"{package}.")
        if not module.name.startswith(TRANSIENT_MODULES) and not module.name.endswith("__main__")
    ]
    modules = map(import_module, names)
    return {each: Path(str(each.__file__)).read_text(encoding="utf-8") for each in modules}


def get_name(cls: type) -> str:
    """Return the name of a class with its module."""
    return f"{cls.__module__}.{cls.__name__}"


@cache
def find_formats() -> Mapping[str, Any]:
    """Return the type information of every format, by name."""
    roots = list(JSON_PEER_FORMATS)
    for module in read_sources():
        roots += list_decoded_types(module)
        for cls in vars(module).values():
            if inspect.isclass(cls) and cls.__module__ == module.__name__ and _is_format(cls):
                roots.append(cls)
    return find_nested(types.multi_type_info(roots))


def _is_format(cls: type) -> bool:
    config = getattr(cls, "__struct_config__", None)
    is_declared = config is not None and (config.array_like or config.forbid_unknown_fields)
    return is_declared or get_name(cls) in PLAIN_FORMATS


def list_decoded_types(module: ModuleType) -> list[type]:
    """List the classes that a module decodes with msgspec's own functions."""
    source = read_sources()[module]
    calls = re.findall(r"(?:msgpack|json)\.(?:Decoder\(|decode\([^=]*type=)(.*)", source)
    values = [vars(module).get(name) for name in re.findall(r"\w+", " ".join(calls))]
    return [
        each
        for each in values
        if inspect.isclass(each) and isinstance(types.type_info(each), _COMPOUND)
    ]


def find_nested(infos: Iterable[Any]) -> dict[str, Any]:
    """Return the classes in these types and all that they contain, by name."""
    found: dict[str, Any] = {}
    pending = list(infos)
    while pending:
        info = pending.pop()
        if isinstance(info, _COMPOUND):
            if get_name(info.cls) not in found:
                found[get_name(info.cls)] = info
                pending += [field.type for field in info.fields]
            continue
        for value in msgspec.structs.astuple(info):
            items = value if isinstance(value, tuple) else (value,)
            pending += [each for each in items if isinstance(each, types.Type)]
    return found


@cache
def _find_sealed() -> frozenset[str]:
    formats = find_formats()
    unknown = [each for each in SEALED if not any(name.startswith(each) for name in formats)]
    assert not unknown, f"SEALED must follow formats that have moved: {unknown}"
    nested = find_nested(x for name, x in formats.items() if name.startswith(SEALED))
    return frozenset([*nested, *map(get_name, SEALED_PEER_FORMATS)])


def get_kind(name: str) -> str:
    """Return which rules of evolution apply to a format. See `advice.py`."""
    info = find_formats()[name]
    if name in _find_sealed():
        return "sealed"
    if name == PROOF_ENVELOPE:
        return "envelope"
    if issubclass(info.cls, Format) or name == "contracts.services.Call":  # part of a request
        return "ledger"
    has_checksum = name == "audit.sources.mirror_source.MirrorStatus"
    if has_checksum or (_is_strict(info) and not _is_array(info)):
        return "file"
    return "local"


def _is_array(info: Any) -> bool:
    return isinstance(info, types.NamedTupleType) or getattr(info, "array_like", False)


def _is_strict(info: Any) -> bool:
    return isinstance(info, types.NamedTupleType) or getattr(info, "forbid_unknown_fields", False)


# Describing a format.


def describe_struct(part: str, info: Any, kind: str) -> Iterator[Entry]:
    """Describe a struct's tag, and each field's position, type, limits, default and version."""
    cls = info.cls
    layout = f"{'array' if _is_array(info) else 'map'} with tag {getattr(info, 'tag', None)}"
    yield part, "kind", kind
    yield part, "offers", _with_rules(f"the layout: {layout}", _get_since(cls))
    yield part, "offers", f"unknown fields: {'refused' if _is_strict(info) else 'ignored'}"
    later = getattr(cls, "later", ())
    versions = [None] * (len(info.fields) - len(later)) + list(later)
    is_ordered = _is_array(info) or issubclass(cls, JsonObject)
    for index, (field, rules) in enumerate(zip(info.fields, versions, strict=False)):
        name = f"{index} {field.encode_name}" if is_ordered else field.encode_name
        is_omitted = _is_omitted(info, field, is_later=rules is not None)
        rules = rules if is_omitted else None  # a declaration has no effect otherwise
        values = getattr(cls, "later_values", {}).get(field.name, {})
        for variant, since in _list_variants(field.type, values):
            newest = max((each for each in (rules, since) if each is not None), default=None)
            yield part, "offers", _with_rules(f"{name}: {variant}", newest)
        if field.required:
            yield part, "requires", name
            continue
        is_factory = field.default_factory is not msgspec.NODEFAULT
        default = field.default_factory() if is_factory else field.default
        text = f"{name}: default {_describe_value(default)}{', omitted' if is_omitted else ''}"
        yield part, "offers", _with_rules(text, rules)


def _is_omitted(info: Any, field: types.Field, *, is_later: bool) -> bool:
    """Return True if the encoding leaves out the field while it has its default."""
    if field.required or not isinstance(info, types.StructType):
        return False
    if info.array_like:
        return is_later and issubclass(info.cls, Format)
    is_unset = field.default is field.default_factory is msgspec.NODEFAULT
    return is_unset or info.cls.__struct_config__.omit_defaults


def _get_since(cls: type) -> int | None:
    since = getattr(cls, "since", 1)
    return since if isinstance(since, int) and since != 1 else None


def _with_rules(fact: str, rules: int | None) -> str:
    return fact if rules is None else f"{fact} (rules {rules})"


def _list_variants(info: Any, values: Mapping[Any, int]) -> list[tuple[str, int | None]]:
    """Describe each alternative of a type, with its declared rules version.

    Args:
        values: The field's `later_values`. They apply to a value, also inside tuples.
    """
    match info:
        case types.Metadata():
            prefix = "data " if (info.extra or {}).get("is_data") else ""
            return [(prefix + each, since) for each, since in _list_variants(info.type, values)]
        case types.UnionType():
            # Older software recognizes an unknown tag only where it expects one of several.
            structs = [each for each in info.types if isinstance(each, types.StructType)]
            members = structs if len(structs) > 1 else []
            others = [each for each in info.types if all(each is not x for x in members)]
            return [(f"member {x.cls.__name__}", _get_since(x.cls)) for x in members] + [
                each for member in others for each in _list_variants(member, values)
            ]
        case types.LiteralType():
            return [(f"value {value!r}", values.get(value)) for value in info.values]
        case types.EnumType():
            return [(f"value {member.value!r}", None) for member in info.cls]
        case types.TupleType():
            return [
                (f"item {n}/{len(info.item_types)} {each}", since)
                for n, item in enumerate(info.item_types, 1)
                for each, since in _list_variants(item, values)
            ]
        case _ if hasattr(info, "cls"):
            return [(info.cls.__name__, None)]
    attributes = msgspec.structs.asdict(info)
    inner = {name: x for name, x in attributes.items() if isinstance(x, types.Type)}
    limits = [
        f"{name}={x}" for name, x in attributes.items() if x is not None and name not in inner
    ]
    kind = type(info).__name__.removesuffix("Type").lower()
    kind += f"({', '.join(limits)})" if limits else ""
    return [
        (f"{kind} of {each}", since)
        for item in inner.values()
        for each, since in _list_variants(item, values)
    ] or [(kind, None)]


def _describe_value(value: Any) -> str:
    """Describe a value in a way that an appended field of its format does not change."""
    if isinstance(value, Format):
        text = f"{type(value).__name__} {encode(value).hex()}"
    elif isinstance(value, tuple | frozenset):
        items = list(map(_describe_value, value))
        text = f"({', '.join(items if isinstance(value, tuple) else sorted(items))})"
    elif isinstance(value, re.Pattern):
        text = f"pattern {value.pattern!a} with flags {value.flags}"
    elif isinstance(value, msgspec.Struct) or dataclasses.is_dataclass(value):
        text = type(value).__name__
    else:
        text = "unset" if value is msgspec.NODEFAULT else ascii(value)
    return text if len(text) <= 2_000 else f"with SHA-256 {sha256(text.encode()).hexdigest()}"


# Everything else that nodes must agree on.


def _list_contracts() -> Iterator[tuple[str, Contract]]:
    for kind, latest in CONTRACTS.items():
        contract: Contract | None = latest
        while contract is not None:
            yield kind, contract
            contract = contract.previous


def _decoders() -> Iterator[Entry]:
    values = [each for module in read_sources() for each in vars(module).values()]
    for decoder in (each for each in values if isinstance(each, Decoder)):
        variants = _list_variants(decoder._info, {})
        is_union = "member " in variants[0][0]
        part = f"decoder of {decoder._what if is_union else variants[0][0]}"
        yield part, "kind", "rule"
        yield part, "offers", f"a limit of {decoder._bytes_max} bytes"
        if is_union:
            part = f"union {decoder._what}"
            yield part, "kind", "sealed" if decoder._what == "leaf" else "ledger"
            yield from ((part, "offers", _with_rules(*each)) for each in variants)


def _rules() -> Iterator[Entry]:
    yield "rules", "supported", str(RULES_SUPPORTED)
    yield from ((part, "kind", "ledger") for part in ("record kinds", "consortium settings"))
    for kind, contract in _list_contracts():
        attributes = {
            "body": contract.body._decoder.type.__name__,
            "bytes_max": contract.body._bytes_max,
            "attachment_type": contract.attachment_type,
            "while_suspended": contract.while_suspended,
            "by_host": contract.by_host,
            "attempts_max": contract.attempts_max,
            "for_access_log": contract.for_access_log is not None,
        }
        for name, value in attributes.items():
            yield "record kinds", "offers", _with_rules(f"{kind}: {name} {value}", contract.since)
    for name, rule in SETTINGS.items():
        maximum = "the supported version" if name == "rules" else rule.maximum
        fact = f"{name}: default {rule.default}, from {rule.minimum} to {maximum}"
        fact += ", fixed" if rule.is_fixed else ""
        yield "consortium settings", "offers", _with_rules(fact, rule.since)
    yield "governance actions", "kind", "rule"
    for cls, action in ACTIONS.items():
        yield "governance actions", "offers", f"{cls.__name__}: {dataclasses.astuple(action)}"


def _constants() -> Iterator[Entry]:
    """Describe the limits, patterns and tables of `contracts` and `ledger`."""
    for module, source in read_sources().items():
        package = module.__name__.partition(".")[0]
        if package not in ("contracts", "ledger") or module is store_keys:
            continue
        for name, value in vars(module).items():
            is_internal = package == "ledger" and name.startswith("_")
            is_defined = name.isupper() and re.search(rf"^{name}\b", source, re.MULTILINE)
            if is_defined and not is_internal and not NOT_RULES.search(name) and _is_data(value):
                yield f"constant {name}", "kind", "rule"
                yield f"constant {name}", "offers", f"the value {_describe_value(value)}"


def _is_data(value: Any) -> bool:
    if isinstance(value, tuple | frozenset):
        return all(map(_is_data, value))
    if isinstance(value, str):
        return " " not in value  # the others are messages
    return isinstance(value, int | bytes | re.Pattern | Format)


def _domains() -> Iterator[Entry]:
    part = "domains of signatures and hashes"
    yield part, "kind", "domain"
    for source in read_sources().values():
        for found in re.findall(r'b"(concordat/[^"]*)"|_preimage\(\s*"([^"]+)"', source):
            yield part, "offers", "".join(found)


def _store_keys() -> Iterator[Entry]:
    yield "store keys", "kind", "store"
    for name, value in vars(store_keys).items():
        if isinstance(value, bytes):
            yield "store keys", "offers", f"{name} = {value!r}"
        elif inspect.isfunction(value) and name.endswith("_key"):
            parameters = enumerate(inspect.signature(value).parameters.values(), 1)
            examples = {x.name: bytes([n]) if x.annotation is bytes else n for n, x in parameters}
            yield (
                "store keys",
                "offers",
                f"{name}{tuple(examples.values())} = {value(**examples)!r}",
            )


def _peer_protocol() -> Iterator[Entry]:
    yield "frame types", "kind", "sealed"
    yield from (("frame types", "offers", f"{each.name}: {each.value}") for each in FrameType)
    yield "RPC methods", "kind", "method"
    for module, source in read_sources().items():
        for handlers in re.findall(r"add_rpc_handlers\(\s*\{([^}]*)", source):
            yield from (("RPC methods", "offers", x) for x in re.findall(r'"(\S+)":', handlers))
        for name, value in vars(module).items():
            if name.endswith("_METHOD") and isinstance(value, str):
                yield "RPC methods", "offers", value
