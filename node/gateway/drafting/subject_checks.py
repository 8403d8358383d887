"""Tells a steward where a table's declaration of resident numbers does not fit its columns."""

from collections.abc import Sequence


def describe_list(name: str) -> str:
    """Refuse a field whose cells list persons."""
    return (
        f"{name}: most of its cells contain resident numbers, and these persons would not see who "
        "accessed their data. Leave the field out (`dataset add` publishes only those that --field "
        "names). To share the list, publish it as a table of its own with one row for each person; "
        'see "Publish a list of persons" in docs/guides/publishing-a-table.md'
    )


def describe_lookalike(name: str, *, is_published: bool = False) -> str:
    """Ask about a field whose cells look like the resident number."""
    if_so = (
        "withdraw the dataset and publish it again with that as a resident subject field. It is "
        "not released until you answer"
        if is_published
        else "declare it as a resident subject field, or these persons will not see who accessed "
        "their data"
    )
    return (
        f"{name}: does it hold the resident number? Its values look like it. If so, {if_so}. "
        f"If not, {_describe_denial([name])}"
    )


def describe_unchecked(names: Sequence[str]) -> str:
    """Ask about fields that this node cannot read, but the department's other nodes may."""
    return (
        f"{', '.join(names)}: does one of them hold the resident number? This node can read no "
        "value of them, but the department's other nodes may serve some. Try again when it can. If "
        f"none does, {_describe_denial(names)}"
    )


def describe_primary_choice(local: str, resident: str) -> str:
    """Ask about a table whose primary subject is local, although it has a resident field."""
    return (
        f"{local}: does it belong to the person in {resident}? If so, make {resident} the subject "
        f"field and {local} a further identifier, so that she also sees lookups by {local}"
    )


def _describe_denial(names: Sequence[str]) -> str:
    quoted = ", ".join(f'"{name}"' for name in names)
    return (
        f'add `"not_resident_numbers": [{quoted}]` to the description, pass '
        "`--subject-kind FIELD=none` to `dataset add`, or in the console say so under "
        '"Further identifiers"'
    )
