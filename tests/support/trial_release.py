"""A trial release: one addition of each kind that a later release may make, applied to a copy.

The upgrade tests run it beside an older version. It is also the worked example for "Add a term to
a grant" in docs/internals/architecture.md, without the pages, commands and tests of a real term.

Edits find their location by the name of a class, function or constant, so that unrelated changes
to a file do not affect them.
"""

import ast
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from contracts.consortium import RULES_SUPPORTED

RULES = RULES_SUPPORTED + 1
"""The rules version that the trial release introduces."""


def change_node(root: Path) -> None:
    """Make all additions to the node and the auditor in the source tree at `root`."""
    _add_rules_version(root)
    _add_term(root)
    _add_enumeration_value(root)
    _add_record_kind(root)
    _add_setting(root)
    _add_peer_field(root)
    _add_vault_field(root)


def change_client(root: Path) -> None:
    """Teach the additions to the client's two verifiers, which have their own decoders."""
    _change_python_verifier(root / "client/concordat_client/formats.py")
    _change_browser_verifier(root / "client/concordat_client/browser/verify.js")


def _add_rules_version(root: Path) -> None:
    with _edit(root / "contracts/consortium.py") as module:
        module.find_assignment("RULES_SUPPORTED").value = ast.Constant(RULES)


def _add_term(root: Path) -> None:
    """Add `keep_days`: how long the consumer may keep the data, or 0 for no limit."""
    with _edit(root / "contracts/grants.py") as module:
        module.append_later_field("GrantRequest", "keep_days: Natural = 0")
    with _edit(root / "node/web/handlers/schemas/sharing.py") as module:
        module.append_to_class("GrantRequestBody", "keep_days: int = Field(0, ge=0, le=36_500)")
        module.append_to_class("GrantView", "keep_days: int")
    with _edit(root / "node/web/handlers/grants.py") as module:
        module.add_argument("contract.GrantRequest", keep_days="payload.keep_days")
    with _edit(root / "node/web/handlers/serializers.py") as module:
        module.add_argument("GrantView", keep_days="grant.request.keep_days")


def _add_enumeration_value(root: Path) -> None:
    """Add the disclosure `weekly`."""
    with _edit(root / "contracts/grants.py") as module:
        module.find_assignment("Disclosure").value.slice.elts.append(ast.Constant("weekly"))
        declaration = f"later_values = {{'disclosure': {{'weekly': {RULES}}}}}"
        module.append_to_class("GrantRequest", declaration)


def _add_record_kind(root: Path) -> None:
    """Add `grant.review`, with which a provider records that it has reviewed a grant."""
    with _edit(root / "contracts/grant_lifecycle.py") as module:
        module.append(
            """
def review(context: Context, body: GrantDecision) -> Refusal | None:
    grant = get_grant(context.state, body.grant_id)
    if grant is None:
        return Refusal("unknown-grant", body.grant_id.hex())
    if grant.request.provider != context.department:
        return Refusal("not-the-provider", f"{grant.request.provider} provides this data")
    update_grant(context, grant)
    return None
"""
        )
    with _edit(root / "contracts/registry.py") as module:
        module.tree.body.insert(1, ast.parse("from dataclasses import replace").body[0])
        contract = "_contract(grants.GrantDecision, grant_lifecycle.review)"
        module.add_item("CONTRACTS", "grant.review", f"replace({contract}, since={RULES})")
    with _edit(root / "node/web/handlers/record_descriptions.py") as module:
        sentence = "N_('%(by)s reviewed the access of %(who)s to %(what)s.')"
        module.add_item("SENTENCES", "grant.review", sentence)
    with _edit(root / "node/web/http/routes/grants.py") as module:
        module.append("_add_decision_route('reviewed', 'Record a review.', kind='grant.review')")


def _add_setting(root: Path) -> None:
    with _edit(root / "contracts/consortium.py") as module:
        rule = f"SettingRule(365, 1, 3_650, 'days between reviews of a grant', since={RULES})"
        module.add_item("SETTINGS", "review-days", rule)


def _add_peer_field(root: Path) -> None:
    """Add a field to the response to every lookup. The provider sets it under any rules."""
    with _edit(root / "node/gateway/exchange/messages.py") as module:
        module.append_later_field("ReleaseHeader", "source_ms: Natural = 0")
    with _edit(root / "node/gateway/exchange/provider/exchange_table.py") as module:
        module.add_argument("ReleaseHeader", source_ms="1")


def _add_vault_field(root: Path) -> None:
    """Add a field to the provider's entries. They stay on one node, so it has no rules version."""
    with _edit(root / "node/gateway/exchange/vault/entries.py") as module:
        module.append_to_class("ProviderEntry", "source_name: str = ''")
    with _edit(root / "node/gateway/exchange/provider/response_builder.py") as module:
        module.add_argument("ProviderEntry", source_name="'register'")


def _change_python_verifier(path: Path) -> None:
    with _edit(path) as module:
        module.find_assignment("RECORD_KINDS").value.elts.append(ast.Constant("grant.review"))
        call = module.find_assignment("REQUEST").value
        terms = {keyword.arg: keyword.value for keyword in call.keywords}
        terms["disclosure"].args.append(ast.Constant("weekly"))
        call.keywords.append(ast.keyword("keep_days", _parse("Later(natural, default=0)")))


def _change_browser_verifier(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    for before, after in (
        ("const RECORD_KINDS =", 'const RECORD_KINDS = "grant.review " +'),
        ('disclosure: oneOf("', 'keep_days: later(0), disclosure: oneOf("weekly '),
        ('",\n  {\n    limits: fields(', ' keep_days",\n  {\n    limits: fields('),
    ):
        assert text.count(before) == 1, _describe_missing(before, path)
        text = text.replace(before, after)
    path.write_text(text, encoding="utf-8")


class _Module:
    """The syntax tree of a Python file. An edit fails if the name that it needs is gone."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.tree = ast.parse(path.read_text(encoding="utf-8"))

    def find_assignment(self, name: str) -> ast.Assign | ast.AnnAssign:
        found = [each for each in self.tree.body if _get_assigned_name(each) == name]
        assert len(found) == 1, _describe_missing(name, self._path)
        return found[0]

    def append(self, code: str) -> None:
        self.tree.body += ast.parse(code).body

    def append_to_class(self, name: str, code: str) -> None:
        self._find_class(name).body += ast.parse(code).body

    def append_later_field(self, name: str, field: str) -> None:
        """Append a field to a `Format`, and declare its rules version."""
        has_later_fields = "later" in map(_get_assigned_name, self._find_class(name).body)
        earlier = "*later, " if has_later_fields else ""
        self.append_to_class(name, f"{field}\nlater = ({earlier}{RULES},)")

    def add_item(self, name: str, key: str, value: str) -> None:
        """Add an item to the dictionary that is assigned to `name`."""
        dictionary = self.find_assignment(name).value
        dictionary.keys.append(ast.Constant(key))
        dictionary.values.append(_parse(value))

    def add_argument(self, function: str, **arguments: str) -> None:
        """Add keyword arguments to every call of a function or class."""
        calls = [each for each in ast.walk(self.tree) if isinstance(each, ast.Call)]
        calls = [call for call in calls if ast.unparse(call.func) == function]
        assert calls, _describe_missing(f"{function}(…)", self._path)
        for call in calls:
            call.keywords += [ast.keyword(name, _parse(code)) for name, code in arguments.items()]

    def _find_class(self, name: str) -> ast.ClassDef:
        classes = {each.name: each for each in self.tree.body if isinstance(each, ast.ClassDef)}
        assert name in classes, _describe_missing(name, self._path)
        return classes[name]


def _describe_missing(what: str, path: Path) -> str:
    return f"`{what}` is no longer in {path}: update tests/support/trial_release.py"


@contextmanager
def _edit(path: Path) -> Iterator[_Module]:
    module = _Module(path)
    yield module
    path.write_text(ast.unparse(module.tree), encoding="utf-8")


def _get_assigned_name(statement: ast.stmt) -> str | None:
    match statement:
        case ast.Assign(targets=[ast.Name(name)]) | ast.AnnAssign(target=ast.Name(name)):
            return name
    return None


def _parse(expression: str) -> ast.expr:
    return ast.parse(expression, mode="eval").body
