"""Tables of the formats in the code: fields, types, limits and meanings.

Types and limits come from a field's annotation. A field's meaning comes from the docstring of its
format, after the field's name and a colon ("height, term: …").
"""

import ast
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache, partial
from importlib import import_module
from itertools import pairwise
from types import ModuleType
from typing import Any

import msgspec

from contracts.consortium import SETTINGS
from contracts.membership import ACTIONS
from contracts.registry import CONTRACTS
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
    "FieldName": "contracts.catalogue",
    "TermName": "contracts.vocabularies",
    "Offset": "contracts.calendars",
    "Day": "contracts.calendars",
    "Seal": "consensus.types",
    "Consents": "consensus.types",
    "HexId": "audit.proofs.format",
}
"""Types that have their own table, with the modules that define them."""

SAME = {"Number": "Natural", "Digest": "Hash"}
"""Names in consensus for types of the ledger."""

PLAIN = {"int": "integer", "str": "text", "bytes": "bytes", "bool": "boolean", "Raw": "any value"}


def types() -> str:
    """Make a table of the types that fields use."""
    rows = []
    for name, place in TYPES.items():
        module = import_module(place)
        value, within = defined(name, module)
        rows.append((name, shown(value, within), told_below(name, module)))
    return table(("type", "value", "meaning"), rows)


def formats(*names: str) -> str:
    """Describe formats with their fields. names: "module" or "module:Format Format"."""
    parts = []
    for name in names:
        place, _, chosen = name.partition(":")
        module = import_module(place)
        wanted = chosen.split() or [
            key for key in classes(module) if is_format(getattr(module, key))
        ]
        parts += [described(getattr(module, each)) for each in wanted]
    return "\n\n".join(parts)


def is_format(value: object) -> bool:
    """Return True if a class is a format that others may meet."""
    if not inspect.isclass(value) or not issubclass(value, msgspec.Struct):
        return False
    is_base = value.__name__ in {"Message", "Json"}
    return (
        value.__struct_config__.forbid_unknown_fields and not is_base and value.__name__[0] != "_"
    )


def described(form: Any) -> str:
    """Describe one format as a section."""
    prose, meanings = told(form)
    notes = []
    if isinstance(tag := form.__struct_config__.tag, int):
        notes.append(f"Tag {tag}.")
    notes += [f"At most {limit:,} B." for limit in sorted(bytes_max(form))]
    later = form.__struct_fields__[len(form.__struct_fields__) - len(getattr(form, "later", ())) :]
    notes += [f"`{name}` came later (part 1)." for name in later]
    rows = [
        (code(name), shown(annotation, module), meanings.get(name, ""))
        for name, annotation, module in fields(form)
    ]
    parts = [f"### {title(form)}", " ".join([prose, *notes])]
    return "\n\n".join([*parts, table(("field", "type", "meaning"), rows)] if rows else parts)


def title(form: type) -> str:
    """Return a format's name. The Entry of consensus becomes RaftEntry, as the ledger has one."""
    return "RaftEntry" if form.__module__ == "consensus.types" else form.__name__


def told(form: Any) -> tuple[str, Mapping[str, str]]:
    """Return the prose of a format's docstring, and its fields' meanings, also inherited ones."""
    meanings: dict[str, str] = {}
    prose = ""
    for each in filter(is_struct, reversed(form.__mro__)):
        text = " ".join((inspect.getdoc(each) or "").split()).replace("None", "nil")
        text = text.replace(" Attributes: ", " ")
        name = "|".join(each.__struct_fields__) or "$"
        prose, *parts = re.split(rf"(?:^|(?<=[.;] ))((?:(?:{name}), )*(?:{name})): ", text)
        for names, meaning in zip(parts[::2], parts[1::2], strict=True):
            meanings |= dict.fromkeys(names.split(", "), meaning.strip().rstrip(".;"))
    return prose.strip(), meanings


def bytes_max(form: type) -> set[int]:
    """Return the limits with which the format's module decodes it."""
    found = vars(import_module(form.__module__)).values()
    decoders = [each for each in found if isinstance(each, Decoder)]
    return {each._bytes_max for each in decoders if each._decoder.type is form}


def fields(form: type) -> Iterator[tuple[str, ast.expr, ModuleType]]:
    """Yield name, annotation and module of each field, also of inherited ones."""
    found = {}
    for each in reversed(form.__mro__):
        module = import_module(each.__module__)
        if is_struct(each) and each.__name__ in classes(module):
            for line in classes(module)[each.__name__].body:
                if isinstance(line, ast.AnnAssign) and isinstance(line.target, ast.Name):
                    found[line.target.id] = (line.annotation, module)
    for name in form.__struct_fields__:  # type: ignore[attr-defined]
        yield name, *found[name]


def is_struct(form: type) -> bool:
    """Return True if a class may define fields."""
    return issubclass(form, msgspec.Struct) and form is not msgspec.Struct


@cache
def source(module: ModuleType) -> ast.Module:
    """Parse a module's source."""
    return ast.parse(inspect.getsource(module))


@cache
def classes(module: ModuleType) -> Mapping[str, ast.ClassDef]:
    """Return the classes that a module defines, in order."""
    return {each.name: each for each in source(module).body if isinstance(each, ast.ClassDef)}


def defined(name: str, module: ModuleType) -> tuple[ast.expr, ModuleType]:
    """Find a type's definition, and the module with it."""
    for line in source(module).body:
        match line:
            case ast.Assign(targets=[ast.Name(id=found)], value=value) if found == name:
                return value, module
            case ast.AnnAssign(target=ast.Name(id=found), value=ast.expr() as value) if (
                found == name
            ):
                return value, module
            case ast.ImportFrom(module=str(place), names=names) if any(
                each.name == name for each in names
            ):
                return defined(name, import_module(place))
    raise LookupError(f"{module.__name__} does not define {name}")


def told_below(name: str, module: ModuleType) -> str:
    """Return the docstring below a name's definition, or ""."""
    body = source(module).body
    for line, after in pairwise(body):
        targets = getattr(line, "targets", None) or [getattr(line, "target", None)]
        if isinstance(targets[0], ast.Name) and targets[0].id == name:
            match after:
                case ast.Expr(value=ast.Constant(value=str(text))):
                    return " ".join(text.split()).removesuffix(".")
    return ""


def shown(value: ast.expr, module: ModuleType) -> str:
    """Describe a type in words."""
    match value:
        case ast.Constant(value=None):
            return "nil"
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return named(name, module)
        case ast.BinOp(left=left, right=right):
            return f"{shown(left, module)} or {shown(right, module)}"
        case ast.Subscript(
            value=ast.Name(id="tuple"), slice=ast.Tuple(elts=[item, ast.Constant()])
        ):
            return f"array of {shown(item, module)}"
        case ast.Subscript(value=ast.Name(id="tuple"), slice=ast.Tuple(elts=items)):
            return f"[{', '.join(shown(item, module) for item in items)}]"
        case ast.Subscript(value=ast.Name(id="Literal")):
            return " or ".join(code(str(each)) for each in evaluated(value, module).__args__)
        case ast.Subscript(value=ast.Name(id="Annotated"), slice=ast.Tuple(elts=[item, meta])):
            return limited(shown(item, module), evaluated(meta, module))
    raise TypeError(ast.dump(value))


def named(name: str, module: ModuleType) -> str:
    """Describe a named type, by its name or its definition."""
    name = SAME.get(name, name)
    if name in TYPES or name in PLAIN:
        return PLAIN.get(name, name)
    form = getattr(module, name)
    if inspect.isclass(form) and name.startswith("_"):
        parts = (f"{field}: {shown(each, place)}" for field, each, place in fields(form))
        return f"[{', '.join(parts)}]"
    if inspect.isclass(form):
        return f"[{title(form)}](#{title(form).lower()})"
    return shown(*defined(name, module))


def evaluated(value: ast.expr, module: ModuleType) -> Any:
    """Evaluate an expression of a module."""
    return eval(compile(ast.Expression(value), module.__name__, "eval"), vars(module))


def limited(what: str, meta: msgspec.Meta) -> str:
    """Add limits to a type: of a number, or of its code points, bytes or items."""
    if meta.pattern is not None:
        return (
            f"{what} {code(meta.pattern.removeprefix(chr(92) + 'A').removesuffix(chr(92) + 'Z'))}"
        )
    least = meta.ge if meta.min_length is None else meta.min_length
    most = meta.le if meta.max_length is None else meta.max_length
    most = most if meta.lt is None else meta.lt - 1
    limits = number(most) if least == most else f"{number(least or 0)} to {number(most)}"
    kind, _, rest = what.partition(" ")
    return " ".join(filter(None, (kind, f"({limits})", rest)))


def number(value: float | None) -> str:
    """Format a limit for people."""
    assert value is not None, "a type has a lower limit and no upper one"
    return "2⁶³ − 1" if value == 2**63 - 1 else f"{value:,}"


# Tables that are none of a format.


def kinds() -> str:
    """Make a table of the kinds of record, with their content."""
    rows = []
    for name, contract in CONTRACTS.items():
        body = contract.body._decoder.type.__name__
        suspended = "yes" if contract.while_suspended else ""
        link = f"[{body}](#{body.lower()})"
        rows.append((code(name), link, contract.attachment_type or "nothing", suspended))
    return table(("kind", "body", "attached", "also while suspended"), rows)


def settings() -> str:
    """Make a table of the consortium's settings."""
    rows = (
        (code(name), f"{rule.default:,}", f"{rule.minimum:,}", f"{rule.maximum:,}", rule.meaning)
        for name, rule in SETTINGS.items()
    )
    return table(("setting", "default", "least", "greatest", "meaning"), rows)


def table_of(place: str) -> str:
    """Return the first table in a module's docstring."""
    lines = (import_module(place).__doc__ or "").splitlines()
    rows: list[list[str]] = []
    for line in lines:
        if cells := re.split(r"\s*\|\s*", line)[1:-1]:
            if cells[0]:
                rows.append(cells)
            else:
                rows[-1] = [
                    " ".join(filter(None, both)) for both in zip(rows[-1], cells, strict=True)
                ]
    return table(rows[0], rows[2:])


def marks() -> str:
    """Make a table of a store's marks, with the docstrings of their constants."""
    rows = []
    for name in vars(store_keys):
        if name.endswith("_MARK"):
            mark = vars(store_keys)[name].removeprefix(store_keys.MARK).decode()
            rows.append((code(mark), told_below(name, store_keys)))
    return table(("mark", "value"), rows)


def actions() -> str:
    """Make a table of the actions that ballots decide, with the settings for their thresholds."""
    rows = (
        (
            form.__struct_config__.tag,
            f"[{form.__name__}](#{form.__name__.lower()})",
            rule.name,
            code(rule.threshold),
        )
        for form, rule in ACTIONS.items()
    )
    return table(("tag", "action", "name", "percentage"), rows)


PARTS: dict[str, Callable[[], str]] = {
    "types": types,
    "statements": partial(table_of, "ledger.statements"),
    "commitments": partial(table_of, "contracts.exchanges"),
    "subject tags": partial(table_of, "contracts.subjects"),
    "store keys": partial(table_of, "ledger.store_keys"),
    "marks": marks,
    "formats of blocks": partial(formats, "ledger.records", "ledger.blocks"),
    "formats of genesis": partial(
        formats,
        "ledger.genesis:Genesis EnrolledDepartment RecordKey NodeDescription Setting "
        "Continued Enrolment",
    ),
    "formats of proofs": partial(formats, "ledger.checkpoints", "ledger.state_tree", "ledger.tree"),
    "kinds of record": kinds,
    "formats of bodies": partial(
        formats,
        "contracts.governance:Propose Ballot Withdraw",
        "contracts.keys",
        "contracts.consortium:NodeSupports",
        "contracts.admin_events:AdminEvent",
        "contracts.shared_documents:DocumentPublish",
        "contracts.calendars",
        "contracts.vocabularies:Vocabulary Term",
        "contracts.catalogue:DatasetOffer Description Field DatasetWithdraw",
        "contracts.grants:GrantRequest GrantAmend GrantAccept GrantApprove PartialApproval "
        "GrantReply GrantDecision GrantDefer",
        "contracts.limits:Limits Rate Hours",
        "contracts.policies:PolicyPublish PolicyWithdraw GrantPermit GrantForbid Citation",
        "contracts.emergencies:EmergencyStart EmergencyConfirm EmergencyReview",
        "contracts.inquiries:InquiryOpen InquiryReply",
        "contracts.subjects:SubjectsKey",
        "contracts.usage_index:SubjectsIndex SubjectsRecount",
        "contracts.exchanges:Receipts ReceiptLine Acknowledgements Voids Denials Line",
    ),
    "actions": actions,
    "formats of actions": partial(
        formats, "contracts.membership", "contracts.issuers", "ledger.genesis:SignedEnrolment"
    ),
    "formats of items": partial(formats, "contracts.exchanges:Receipt Acknowledgement Void Denial"),
    "state keys": partial(table_of, "contracts.state"),
    "formats of the state": partial(
        formats,
        "contracts.consortium:Member Host KeyState NodeState NextRules",
        "contracts.governance:Proposal CastVote",
        "contracts.catalogue:Dataset",
        "contracts.grants:Grant GrantEvent PendingVersion Emergency Review Deferral Suspension",
        "contracts.limits:Counts",
        "contracts.policies:Policy",
        "contracts.emergencies:UnreviewedEmergencies",
        "contracts.inquiries:InquiryState ReplyState",
        "contracts.usage_index:IndexState IndexEntry",
        "contracts.shared_documents:CandidateDocument",
        "contracts.vocabularies:Terms",
        "contracts.state_machine:Tip",
    ),
    "settings": settings,
    "formats of exchanges": partial(
        formats,
        "contracts.exchanges:SignedRequest ExchangeRequest",
        "node.exchange.spool",
        "node.exchange.subject_tags",
        "audit.usage_index:OpenedTags",
        "node.privacy.access_log:AccessDetailsRequest Told",
        "audit.usage_index:VerifiableAccessLog GrantAccesses SubjectAccessProof AccessListProof",
    ),
    "frames": partial(table_of, "node.peers.frames"),
    "formats of peers": partial(
        formats,
        "node.peers.frames",
        "consensus.messages",
        "consensus.types:LogEntry",
        "node.replica.messages",
        "node.replica.state_sync",
    ),
    "formats of kept evidence": partial(formats, "ledger.evidence"),
    "formats of proof files": partial(formats, "audit.proofs.format"),
    "formats of evidence files": partial(formats, "audit.evidence.format"),
}
"""Generators by the names of parts in the documents."""
