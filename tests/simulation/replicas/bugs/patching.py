"""Temporary source patches of product functions in the running interpreter."""

import importlib
import inspect
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import FunctionType
from typing import Any


@dataclass(frozen=True, slots=True)
class Patch:
    """Replaces the first occurrence of `old` with `new` in `function` ("module:qualified.name")."""

    function: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Bug:
    """A seeded bug.

    Attributes:
        pitfall: Its number in pitfalls.md, or a keyword if it has none.
        mode: The run mode that catches it (`modes`).
        profile: The profile that triggers it most often (`options`), or "" for
            any.
        scenario: The script to run instead of random seeds (`scenarios`), or
            "".
    """

    name: str
    pitfall: str
    patches: tuple[Patch, ...]
    mode: str
    profile: str
    scenario: str


def bug(
    name: str,
    pitfall: str,
    *patches: tuple[str, str, str],
    mode: str = "crash",
    profile: str = "",
    scenario: str = "",
) -> Bug:
    """Build a bug from (function, old, new) patches."""
    return Bug(name, pitfall, tuple(Patch(*patch) for patch in patches), mode, profile, scenario)


@contextmanager
def seeded(seeded_bug: Bug) -> Iterator[None]:
    """Apply the bug for the duration of the context."""
    undo: list[tuple[Any, str, Any]] = []
    try:
        for patch in seeded_bug.patches:
            undo.append(_apply(patch))
        yield
    finally:
        for owner, name, original in reversed(undo):
            patched = getattr(owner, name)
            setattr(owner, name, original)
            _rebind(patched, original)


def _apply(patch: Patch) -> tuple[Any, str, Any]:
    module_name, _, path = patch.function.partition(":")
    module = importlib.import_module(module_name)
    owner: Any = module
    *outer, name = path.split(".")
    for part in outer:
        owner = getattr(owner, part)
    original = owner.__dict__[name] if outer else getattr(module, name)
    function: FunctionType = original
    source = _SOURCES.get((patch.function, id(function))) or inspect.getsource(function)
    assert patch.old in source, f"{patch.old!r} is not in {patch.function}"
    changed = source.replace(patch.old, patch.new, 1)
    namespace: dict[str, Any] = {}
    text = "if True:\n" + changed if outer else changed
    exec(compile(text, f"<bug in {patch.function}>", "exec"), vars(module), namespace)
    patched = namespace[name]
    _SOURCES[(patch.function, id(patched))] = changed
    setattr(owner, name, patched)
    if not outer:
        _rebind(original, patched)
    return owner, name, original


def _rebind(original: Any, patched: Any) -> None:
    """Replace the function in modules that imported it by name."""
    for module in list(sys.modules.values()):
        names = getattr(module, "__dict__", {})
        for name, value in list(names.items()):
            if value is original:
                setattr(module, name, patched)


_SOURCES: dict[tuple[str, int], str] = {}
