"""Generates the Python client reference from the package's public names and docstrings."""

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator

import concordat_client

SECTION = re.compile(r"(Args|Attributes|Returns|Yields|Raises):\n")


def render() -> str:
    """Return a section for each name in `concordat_client.__all__`, `Client` first."""
    parts: list[str] = []
    for name in sorted(concordat_client.__all__, key=lambda name: (name != "Client", name)):
        if name == "AsyncClient":  # has the same methods as Client
            continue
        [definition] = ast.parse(inspect.getsource(getattr(concordat_client, name))).body
        parts.append(f"## `{name}`")
        if isinstance(definition, ast.ClassDef):
            parts.extend(_describe_class(definition))
        elif isinstance(definition, ast.FunctionDef):
            parts += [_python(_signature(name, definition)), _docstring(definition)]
    return "\n\n".join(filter(None, parts))


def _describe_class(definition: ast.ClassDef) -> Iterator[str]:
    name, bases = definition.name, ", ".join(map(ast.unparse, definition.bases))
    attributes = [ast.unparse(each) for each in definition.body if isinstance(each, ast.AnnAssign)]
    public = [f"    {attribute}" for attribute in attributes if not attribute.startswith("_")]
    yield _python("\n".join([f"class {name}({bases})" if bases else f"class {name}", *public]))
    yield _docstring(definition)
    for method in definition.body:
        if not isinstance(method, ast.FunctionDef):
            continue
        if method.name == "__init__":
            yield from (_python(_signature(name, method)), _docstring(method))
        elif not method.name.startswith("_"):
            yield f"### `{name}.{method.name}`"
            yield from (_python(_signature(method.name, method)), _docstring(method))


def _signature(name: str, function: ast.FunctionDef) -> str:
    returns = ast.unparse(function.returns) if function.returns else "None"
    if "property" in map(ast.unparse, function.decorator_list):
        return f"{name}: {returns}"
    arguments = re.sub(r"^(self|cls)\b(, )?", "", ast.unparse(function.args))
    signature = f"{name}({arguments})" + ("" if returns == "None" else f" -> {returns}")
    return textwrap.fill(signature, 88, subsequent_indent="    ", break_on_hyphens=False)


def _docstring(definition: ast.ClassDef | ast.FunctionDef) -> str:
    """Convert a Google-style docstring to Markdown."""
    paragraphs = []
    for paragraph in (ast.get_docstring(definition) or "").split("\n\n"):
        if section := SECTION.match(paragraph):
            body = re.sub(r"\n +", " ", textwrap.dedent(paragraph[section.end() :]))
            body = re.sub(r"^([\w*, ]+): ", r"- `\1`: ", body, flags=re.MULTILINE)
            paragraph = f"**{section[1]}**\n\n{body}"
        paragraphs.append(paragraph)
    return "\n\n".join(paragraphs)


def _python(source: str) -> str:
    return f"```python\n{source}\n```"
