"""Generates the reference tables of the wire and storage formats.

A field's type and limits come from its annotation. Its meaning comes from the `Attributes:` section
of the format's docstring.
"""

import ast
import inspect
import re
import textwrap
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from importlib import import_module
from itertools import pairwise
from types import ModuleType
from typing import Any

import msgspec

from contracts.consortium import SETTINGS
from contracts.membership import ACTIONS
from contracts.registry import CONTRACTS, Contract
from docs.generate.markdown import code, table
from ledger import store_keys
from ledger.codec import Decoder

TYPES = {
    "Natural": "ledger.types",
    "Positive": "ledger.types",
    "Hash": "ledger.types",
    "PublicKey": "ledger.types",
    "NodeId": "ledger.types",
    "Signature": "ledger.types",
    "Identifier": "ledger.types",
    "DataText": "ledger.types",
    "LanguageTag": "ledger.translations",
    "Translations": "ledger.translations",
    "TextTranslations": "ledger.translations",
    "FieldName": "contracts.catalogue",
    "TermName": "contracts.vocabularies",
    "Offset": "contracts.calendars",
    "Day": "contracts.calendars",
    "Mac": "consensus.types",
    "Consents": "consensus.types",
    "HexId": "audit.proofs.format",
}
"""The named types that the table of types lists, each with its defining module."""

ALIASES = {"Number": "Natural", "Digest": "Hash"}
"""Types of `consensus` that equal a type of `ledger`."""

PRIMITIVES = {
    "int": "integer",
    "str": "string",
    "bytes": "bytes",
    "bool": "boolean",
    "Raw": "any value",
}

BASE_CLASSES = {"Message", "JsonObject"}
"""Classes that only serve as the base of other formats."""

ATTRIBUTES = re.compile(r"^Attributes:\n((?:    .*\n?)+)", re.MULTILINE)


def types_table() -> str:
    """Return the table of named field types."""
    rows = []
    for name, module_name in TYPES.items():
        module = import_module(module_name)
        definition = _describe_type(*_find_definition(name, module))
        rows.append((name, definition, _variable_docstring(name, module)))
    return table(("Type", "Definition", "Meaning"), rows)


def describe_formats(*selectors: str) -> str:
    """Return a section for each selected format.

    Args:
        selectors: "module" for all formats of a module, or "module:First Second" for some.
    """
    sections = []
    for selector in selectors:
        module_name, _, listed = selector.partition(":")
        module = import_module(module_name)
        names = listed.split() or [
            name for name in _class_definitions(module) if _is_format(getattr(module, name))
        ]
        sections += [_describe_format(getattr(module, name)) for name in names]
    return "\n\n".join(sections)


def _is_format(cls: type) -> bool:
    return (
        issubclass(cls, msgspec.Struct)
        and cls.__struct_config__.forbid_unknown_fields
        and cls.__name__ not in BASE_CLASSES
        and not cls.__name__.startswith("_")
    )


def _describe_format(cls: Any) -> str:
    meanings: dict[str, str] = {}
    for base in _struct_classes(cls):
        meanings |= _parse_docstring(base)[1]
    notes = []
    if isinstance(tag := cls.__struct_config__.tag, int):
        notes.append(f"Its tag is {tag}.")
    notes += [f"Its maximum size is {limit:,} bytes." for limit in sorted(_size_limits(cls))]
    if count := len(getattr(cls, "later", ())):
        appended = ", ".join(map(code, cls.__struct_fields__[-count:]))
        notes.append(f"[Appended fields](formats.md#1-encoding): {appended}.")
    rows = [
        (code(name), _describe_type(annotation, module), meanings.get(name, ""))
        for name, annotation, module in _fields(cls)
    ]
    parts = [f"### {cls.__name__}", _parse_docstring(cls)[0], " ".join(notes)]
    if rows:
        parts.append(table(("Field", "Type", "Meaning"), rows))
    return "\n\n".join(filter(None, parts))


def _parse_docstring(cls: type) -> tuple[str, dict[str, str]]:
    """Return a class's description, and the meaning of each field under `Attributes:`.

    One entry may describe several fields: "height, term: …".
    """
    null = "null" if cls.__module__.endswith(".format") else "nil"  # JSON or MessagePack
    docstring = re.sub(r"\bNone\b", null, inspect.cleandoc(cls.__doc__ or ""))
    meanings: dict[str, str] = {}
    if section := ATTRIBUTES.search(docstring):
        for entry in re.sub(r"\n +", " ", textwrap.dedent(section[1])).splitlines():
            names, meaning = entry.split(": ", 1)
            meanings |= dict.fromkeys(names.split(", "), meaning)
    paragraphs = ATTRIBUTES.sub("", docstring).strip().split("\n\n")
    return "\n\n".join(" ".join(paragraph.split()) for paragraph in paragraphs), meanings


def _size_limits(cls: type) -> set[int]:
    """Return the size limits of the decoders that the format's module defines for it."""
    values = vars(import_module(cls.__module__)).values()
    decoders = [value for value in values if isinstance(value, Decoder)]
    return {decoder._bytes_max for decoder in decoders if decoder._decoder.type is cls}


def _fields(cls: Any) -> Iterator[tuple[str, ast.expr, ModuleType]]:
    """Yield the name, annotation and defining module of each field, including inherited ones."""
    annotations = {}
    for base in _struct_classes(cls):
        module = import_module(base.__module__)
        for statement in _class_definitions(module)[base.__name__].body:
            if isinstance(statement, ast.AnnAssign) and isinstance(statement.target, ast.Name):
                annotations[statement.target.id] = (statement.annotation, module)
    for name in cls.__struct_fields__:
        yield name, *annotations[name]


def _struct_classes(cls: type) -> list[type]:
    """Return the class and those of its bases that can define fields, bases first."""
    structs = (base for base in reversed(cls.__mro__) if issubclass(base, msgspec.Struct))
    return [base for base in structs if base is not msgspec.Struct]


@cache
def _parse_module(module: ModuleType) -> ast.Module:
    return ast.parse(inspect.getsource(module))


@cache
def _class_definitions(module: ModuleType) -> Mapping[str, ast.ClassDef]:
    body = _parse_module(module).body
    return {node.name: node for node in body if isinstance(node, ast.ClassDef)}


def _find_definition(name: str, module: ModuleType) -> tuple[ast.expr, ModuleType]:
    """Return the expression that defines a type alias and its module, following imports."""
    for statement in _parse_module(module).body:
        match statement:
            case (
                ast.Assign(targets=[ast.Name(id=target)], value=value)
                | ast.AnnAssign(target=ast.Name(id=target), value=ast.expr() as value)
            ) if target == name:
                return value, module
            case ast.ImportFrom(module=str(source), names=aliases) if any(
                alias.name == name for alias in aliases
            ):
                return _find_definition(name, import_module(source))
    raise LookupError(f"{module.__name__} does not define {name}")


def _variable_docstring(name: str, module: ModuleType) -> str:
    """Return the docstring that follows a module-level assignment, or ""."""
    for statement, following in pairwise(_parse_module(module).body):
        targets = getattr(statement, "targets", None) or [getattr(statement, "target", None)]
        if isinstance(targets[0], ast.Name) and targets[0].id == name:
            match following:
                case ast.Expr(value=ast.Constant(value=str(text))):
                    return " ".join(text.split())
    return ""


def _describe_type(annotation: ast.expr, module: ModuleType) -> str:
    match annotation:
        case ast.Constant(value=None):
            return "nil"
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return _describe_named_type(name, module)
        case ast.BinOp(left=left, right=right):
            return f"{_describe_type(left, module)} or {_describe_type(right, module)}"
        case ast.Subscript(
            value=ast.Name(id="tuple"), slice=ast.Tuple(elts=[item, ast.Constant()])
        ):
            return f"array of {_describe_type(item, module)}"
        case ast.Subscript(value=ast.Name(id="tuple"), slice=ast.Tuple(elts=items)):
            return f"[{', '.join(_describe_type(item, module) for item in items)}]"
        case ast.Subscript(value=ast.Name(id="Literal")):
            choices = _evaluate(annotation, module).__args__
            return " or ".join(code(str(choice)) for choice in choices)
        case ast.Subscript(value=ast.Name(id="Annotated"), slice=ast.Tuple(elts=[item, meta])):
            return _add_constraints(_describe_type(item, module), _evaluate(meta, module))
    raise TypeError(ast.dump(annotation))


def _describe_named_type(name: str, module: ModuleType) -> str:
    """Name a listed type, link to a public format, and expand anything else inline."""
    name = ALIASES.get(name, name)
    if name in TYPES or name in PRIMITIVES:
        return PRIMITIVES.get(name, name)
    value = getattr(module, name)
    if not inspect.isclass(value):
        return _describe_type(*_find_definition(name, module))
    if not name.startswith("_"):
        return _link(value)
    parts = (
        f"{field}: {_describe_type(annotation, source)}"
        for field, annotation, source in _fields(value)
    )
    return f"[{', '.join(parts)}]"


def _link(cls: type) -> str:
    return f"[{cls.__name__}](#{cls.__name__.lower()})"


def _evaluate(expression: ast.expr, module: ModuleType) -> Any:
    return eval(compile(ast.Expression(expression), module.__name__, "eval"), vars(module))


def _add_constraints(description: str, meta: msgspec.Meta) -> str:
    """Add a pattern, a value range or a length range to a type's description."""
    if meta.extra:
        return description
    if meta.pattern is not None:
        pattern = meta.pattern.removeprefix(r"\A").removesuffix(r"\Z")
        return f"{description} {code(pattern)}"
    minimum = meta.ge if meta.min_length is None else meta.min_length
    maximum = meta.le if meta.max_length is None else meta.max_length
    maximum = maximum if meta.lt is None else meta.lt - 1
    if maximum is None:
        limits = f"at least {_format_limit(minimum or 0)}"
    elif minimum == maximum:
        limits = _format_limit(maximum)
    else:
        limits = f"{_format_limit(minimum or 0)} to {_format_limit(maximum)}"
    kind, _, rest = description.partition(" ")
    return " ".join(filter(None, (kind, f"({limits})", rest)))


def _format_limit(value: float) -> str:
    return "2⁶³ − 1" if value == 2**63 - 1 else f"{value:,}"


def _describe_suspension(contract: Contract) -> str:
    if contract.for_access_log is not None:
        return "only to serve its access log, if that stays in service"
    return "yes" if contract.while_suspended else "no"


def record_kinds_table() -> str:
    """Return the table of record kinds with their body and attachment types."""
    rows = (
        (
            code(kind),
            _link(contract.body._decoder.type),
            contract.attachment_type or "none",
            _describe_suspension(contract),
        )
        for kind, contract in CONTRACTS.items()
    )
    return table(("Kind", "Body", "Attachment", "Allowed while suspended"), rows)


def settings_table() -> str:
    """Return the table of the consortium's settings."""
    rows = (
        (code(name), f"{rule.default:,}", f"{rule.minimum:,}", f"{rule.maximum:,}", rule.meaning)
        for name, rule in SETTINGS.items()
    )
    return table(("Setting", "Default", "Minimum", "Maximum", "Meaning"), rows)


def docstring_table(module_name: str) -> str:
    """Return the table in a module's docstring. A row without a first cell continues the last."""
    rows: list[list[str]] = []
    for line in (import_module(module_name).__doc__ or "").splitlines():
        if cells := re.split(r"\s*\|\s*", line)[1:-1]:
            if cells[0]:
                rows.append(cells)
            else:
                pairs = zip(rows[-1], cells, strict=True)
                rows[-1] = [" ".join(filter(None, pair)) for pair in pairs]
    return table(map(str.capitalize, rows[0]), rows[2:])


def store_metadata_table() -> str:
    """Return the table of a store's metadata keys."""
    rows = (
        (code(key.removeprefix(store_keys.MARK).decode()), _variable_docstring(name, store_keys))
        for name, key in vars(store_keys).items()
        if name.endswith("_MARK")
    )
    return table(("Name", "Value"), rows)


def actions_table() -> str:
    """Return the table of governance actions with the settings that hold their thresholds."""
    rows = (
        (action.__struct_config__.tag, _link(action), code(rule.name), code(rule.threshold))
        for action, rule in ACTIONS.items()
    )
    return table(("Tag", "Format", "Name", "Threshold setting"), rows)


GENERATORS: dict[str, Callable[[], str]] = {
    "types": types_table,
    "signed statements": partial(docstring_table, "ledger.statements"),
    "commitments": partial(docstring_table, "contracts.exchanges"),
    "writes": partial(docstring_table, "contracts.writes"),
    "subject tags": partial(docstring_table, "contracts.subjects"),
    "store keys": partial(docstring_table, "ledger.store_keys"),
    "store metadata": store_metadata_table,
    "block formats": partial(describe_formats, "ledger.records", "ledger.blocks"),
    "genesis formats": partial(
        describe_formats,
        "ledger.genesis:Genesis EnrolledDepartment RecordKey NodeDescription Setting "
        "ResidentNumber Predecessor Enrolment",
    ),
    "certificate formats": partial(
        describe_formats, "ledger.checkpoints", "ledger.state_tree", "ledger.tree"
    ),
    "record kinds": record_kinds_table,
    "body formats": partial(
        describe_formats,
        "contracts.governance:Propose Ballot Withdraw",
        "contracts.keys",
        "contracts.consortium:NodeSupports",
        "contracts.admin_events:AdminEvent",
        "contracts.shared_documents:DocumentPublish",
        "contracts.calendars",
        "contracts.vocabularies:Vocabulary Term ApplicationTitle",
        "contracts.catalogue:DatasetOffer Description Field DatasetWithdraw",
        "contracts.services:Service Operation Parameter SubjectLocator Discriminator",
        "contracts.grants:GrantRequest GrantAmend GrantAccept GrantApprove PartialApproval "
        "GrantReply GrantDecision GrantDefer",
        "contracts.row_filters:RowCondition",
        "contracts.limits:Limits Rate Hours",
        "contracts.policies:PolicyPublish PolicyWithdraw GrantPermit GrantForbid PolicyReference",
        "contracts.emergencies:EmergencyStart EmergencyConfirm EmergencyReview",
        "contracts.subjects:SubjectsKey",
        "contracts.consents:ConsentGive ConsentWithdraw ConsentTerms",
        "contracts.usage_index:SubjectsIndex SubjectsRecount",
        "contracts.retention:RetentionExpire RetentionDestroyed",
        "contracts.exchanges:Receipts ReceiptLine Acknowledgements Voids Denials SummaryLine "
        "DenialLine",
        "contracts.writes:WriteRequest WriteOutcome",
    ),
    "actions": actions_table,
    "action formats": partial(
        describe_formats,
        "contracts.membership",
        "contracts.issuers:Issuer",
        "ledger.genesis:SignedEnrolment",
    ),
    "item formats": partial(
        describe_formats, "contracts.exchanges:Receipt Acknowledgement Void Denial"
    ),
    "state keys": partial(docstring_table, "contracts.state"),
    "state formats": partial(
        describe_formats,
        "contracts.consortium:Member Host KeyState NodeState ScheduledUpgrade",
        "contracts.governance:Proposal CastVote",
        "contracts.catalogue:Dataset",
        "contracts.grants:Grant GrantEvent PendingVersion Emergency Review Deferral Suspension",
        "contracts.grants:TagEpoch Expiry LegalHold CombinedTerms",
        "contracts.limits:Counts",
        "contracts.policies:Policy",
        "contracts.policy_pauses:PolicyPause",
        "contracts.application_grants:GrantEntry",
        "contracts.catalogue:RemovedField",
        "contracts.catalogue:DatasetVersion",
        "contracts.issuers:Portal RegisteredIssuer Registration",
        "contracts.resident_number:ResidentNumberState",
        "contracts.consents:Consent",
        "contracts.emergencies:UnreviewedEmergencies",
        "contracts.writes:WriteState",
        "contracts.periods:ProviderPeriods Period GrantPeriods GrantPeriod ReceiptCounts",
        "contracts.usage_index:IndexState RecountDraw IndexEntry AccessTerms",
        "contracts.shared_documents:CandidateDocument",
        "contracts.vocabularies:Terms",
        "contracts.state_machine:Tip",
    ),
    "consortium settings": settings_table,
    "exchange formats": partial(
        describe_formats,
        "contracts.exchanges:SignedRequest ExchangeRequest TagGroup",
        "contracts.request_signatures",
        "contracts.services:Call ResponseHead",
        "contracts.consents:ConsentSet",
        "node.gateway.exchange.messages",
        "node.gateway.exchange.subject_tags",
        "node.gateway.exchange.sealed_copies.protocol",
        "node.gateway.exchange.provider.shared_usage:GrantUsage",
        "node.gateway.exchange.vault.grant_usage:Subtotal",
        "node.gateway.exchange.provider.subject_census:CountedTagsRequest",
        "contracts.usage_index_proofs:OpenedTags",
        "node.privacy.access_logs.access_log:AccessDetailsRequest AccessDetails AccessLogResponse",
        "node.privacy.access_logs.lost_tags",
        "node.privacy.access_logs.recent_accesses:RecentAccesses RecentAccess",
        "contracts.usage_index_proofs:VerifiableAccessLog SubjectAccessProof AccessListProof",
    ),
    "frames": partial(docstring_table, "node.replication.peers.frames"),
    "peer formats": partial(
        describe_formats,
        "node.replication.peers.frames",
        "consensus.messages",
        "consensus.types:LogEntry",
        "node.replication.replica.messages",
    ),
    "stored evidence formats": partial(describe_formats, "ledger.evidence"),
    "proof file formats": partial(describe_formats, "audit.proofs.format"),
    "evidence file formats": partial(describe_formats, "audit.evidence.format"),
}
"""The generator of each block, by block name."""
