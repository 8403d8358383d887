"""Compares descriptions row by row, and describes JSON objects member by member."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from common.i18n import Language

SHORT_LIST_MAX = 3
"""Readers compare lists up to this length by eye. For longer ones, the differences are named."""


class Value(NamedTuple):
    """A value in words.

    Attributes:
        exact: The value itself, which decides whether it has changed.
        items: The parts of `text`, if it is a list.
        precise: Replaces `text` if another value looks the same. By default, `exact` is added.
    """

    text: str
    exact: object
    items: tuple[str, ...] = ()
    precise: str = ""


class Row(NamedTuple):
    """One term. If it has changed, `changes` has lines such as "Until now: 30 days"."""

    label: str
    text: str
    changes: tuple[str, ...] = ()
    is_warning: bool = False


def compare(
    _: Language, values: Mapping[str, Value], baselines: Mapping[str, Mapping[str, Value]]
) -> list[Row]:
    """Return a row for each label of any description. A change never looks like its old value.

    Args:
        values: The description to show, by label.
        baselines: The descriptions to compare it with, by caption, such as "Until now".
    """
    absent = Value(_("none"), None)
    labels = dict.fromkeys(label for each in (values, *baselines.values()) for label in each)
    rows = []
    for label in labels:
        new = values.get(label, absent)
        text, changes = new.text, []
        for caption, baseline in baselines.items():
            old = baseline.get(label, absent)
            if old.exact == new.exact:
                continue
            old_text = old.text
            if _strip_invisible(old.text) == _strip_invisible(new.text):
                text, old_text = _spell_out(new), _spell_out(old)
            changes += [caption + _(": ") + old_text, *_list_differences(_, old, new)]
        rows.append(Row(label, text, tuple(changes)))
    return rows


def _strip_invisible(text: str) -> str:
    return "".join(filter(str.isprintable, text)).replace(" ", "")


def _spell_out(value: Value) -> str:
    exact = repr(value.exact).replace("  ", r" \x20")  # pages and commands collapse spaces
    return value.precise or f"{value.text} [{exact}]"


def _list_differences(_: Language, old: Value, new: Value) -> Iterator[str]:
    common = set(old.items) & set(new.items)
    if not common or max(len(old.items), len(new.items)) <= SHORT_LIST_MAX:
        return
    for caption, value in ((_("Added"), new), (_("Removed"), old)):
        if items := [item for item in value.items if item not in common]:
            yield caption + _(": ") + _(", ").join(items)


@dataclass(frozen=True, slots=True)
class JsonDescriber:
    """Describes every member of a JSON object that is not empty, at any depth.

    Attributes:
        labels: Untranslated labels by member name. Other members are shown under their names.
        formats: Functions that put strings and numbers into words, by member name.
    """

    language: Language
    labels: Mapping[str, str]
    formats: Mapping[str, Callable[[Any], str]]

    def describe(self, members: Mapping[str, Any]) -> dict[str, Value]:
        """Return the values by label. Each translation and each object in a list has its own."""
        values: dict[str, Value] = {}
        # The order of the labels is the order of the rows.
        for name in dict.fromkeys([*self.labels, *members]):
            value = members.get(name)
            if value in (None, "", [], {}):
                continue
            label = self.language(self.labels.get(name, name))
            if name.endswith("translations"):
                for tag, text in sorted(value.items()):
                    values[f"{label} ({tag})"] = Value(self.language.quote(text), text)
            elif isinstance(value, dict):
                values |= self.describe(value)
            elif isinstance(value, list) and isinstance(value[0], dict):
                for number, item in enumerate(value, start=1):
                    key = f"“{item['name']}”" if "name" in item else number
                    values[f"{label} {key}"] = self._describe_item(item)
            else:
                parts = value if isinstance(value, list) else [value]
                items = tuple(self._format(name, part) for part in parts)
                values[label] = Value(self.language(", ").join(items), value, items)
        return values

    def _describe_item(self, item: Mapping[str, Any]) -> Value:
        _ = self.language
        values = self.describe({key: part for key, part in item.items() if part and key != "name"})
        items = tuple(
            label + _(": ") + value.text if value.text else label for label, value in values.items()
        )
        exact = {label: value.exact for label, value in values.items()}
        return Value(_("; ").join(items), exact, items)

    def _format(self, name: str, value: object) -> str:
        _ = self.language
        if isinstance(value, bool):
            return _("yes") if value else _("no")
        return self.formats.get(name, str)(value)
