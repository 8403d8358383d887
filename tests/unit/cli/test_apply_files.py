"""`concordat apply` reads files as people save them, and never changes a value silently."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from cli import apply_files
from cli.apply_documents import InvalidDocument, parse_documents
from cli.apply_files import load_definitions
from cli.output import CommandError

REQUEST = """\
provider: registry
dataset: residents
purpose: dpv:ServiceProvision
legal_basis: dpv:LegalObligation
fields: [name]
description: 供暖补贴
"""
DATASET = {
    "name": "trees",
    "title": "Trees",
    "fields": [{"name": "kind", "type": "text", "meaning": ""}],
    "classification": "public",
    "sharing": "open",
}
TRAPS = ["no", "on", "y", "007", "0x10", "1e3", "1.10", "1_000", "+49", "-0", "08:00", "2027-01-31"]


def load(folder: Path, content: str | bytes, name: str = "a.yaml") -> list[Any]:
    (folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return [each.body for each in load_definitions([folder])]


def get_error(folder: Path, content: str | bytes, name: str = "a.yaml") -> str:
    with pytest.raises(CommandError) as raised:
        load(folder, content, name)
    assert raised.value.exit_code == 3
    return raised.value.message


@pytest.mark.parametrize("text", TRAPS)
def test_unquoted_value_is_kept_as_text_or_refused(tmp_path: Path, text: str) -> None:
    [body] = load(tmp_path, f"{REQUEST}row_filter: [{{field: zone, values: [{text}]}}]")
    assert body.row_filter[0].values == [text]
    assert "a.yaml:7: onward: " in get_error(tmp_path, f"{REQUEST}onward: {text}")
    error = get_error(tmp_path, f"{REQUEST}limits:\n  rows_max: {text}")
    assert "a.yaml:8: limits.rows_max: " in error


def test_what_save_writes_is_read_back() -> None:
    value = {"texts": [*TRAPS, "", "~", "null", "True", "18", "=", "a: b", " a\n b ", "#", "😀"]}
    [document] = parse_documents(yaml.safe_dump(value, allow_unicode=True).encode(), "a.yaml")
    assert document.value == value


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("name", ["a.yaml", "a.yml.txt", "A.JSON"])
def test_encodings_and_line_endings(tmp_path: Path, encoding: str, name: str) -> None:
    text = f"---\n# nothing\n---\n{REQUEST}---\n{json.dumps([DATASET])}\n---\n"
    if name == "A.JSON":
        text = json.dumps([yaml.safe_load(REQUEST), DATASET], indent="\t", ensure_ascii=False)
    request, dataset = load(tmp_path, text.replace("\n", "\r\n").encode(encoding), name)
    assert (request.description, dataset.name) == ("供暖补贴", "trees")


def test_merge_key_shares_terms(tmp_path: Path) -> None:
    text = f"- &first {json.dumps(yaml.safe_load(REQUEST))}\n- description: rent\n  <<: *first"
    assert [each.description for each in load(tmp_path, text)] == ["供暖补贴", "rent"]


BOMB = "a: &a0 [x, x]\n" + "".join(f"k{n}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(25))


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (f"{REQUEST}fields: [born]", "a.yaml:7: fields occurs twice"),
        (f"{REQUEST}---\n{REQUEST}", "a.yaml:8: registry/residents"),
        (REQUEST.replace("供暖补贴", "' '"), "a.yaml:6: description: it names the grant"),
        (REQUEST.replace("description", "#"), "a.yaml:1: description: it names the grant"),
        (REQUEST.replace("供暖补贴", "2027"), "a.yaml:6: description: Input should be a valid s"),
        (REQUEST.replace("供暖补贴", "!urgent case"), "a.yaml:6: tags are not supported"),
        (f"{REQUEST}row_filters: []", "a.yaml:7: row_filters: unknown member; did you mean row_"),
        (REQUEST.replace("[name]", "\n- name\n- Born"), "a.yaml:7: fields[1]: Value should be a"),
        (REQUEST.replace("provider", "#"), "a.yaml:2: provider: Field required"),
        (f"{REQUEST}valid_for_ms: 1\nvalid_until_ms: 2", "mutually exclusive"),
        (f"{REQUEST}limits:\n\trows_max: 1", "a.yaml:8: indent with spaces"),
        (f"{REQUEST}limits:", "a.yaml:7: limits: it needs members"),
        (f"{REQUEST}valid_until_ms: 2028-03-31", "Unix time in milliseconds"),
        (f"{REQUEST}row_filter: [{{field: name, values: [Null]}}]", "or quote the text Null"),
        (REQUEST.replace("供暖补贴", "'rent '"), "a.yaml:6: description: it names the grant"),
        (f"{REQUEST}[a]: b", "a.yaml:7: a key must be text"),
        (f"{REQUEST}<<: b", "<< needs an alias"),
        (f"{REQUEST}onward: *none", "a.yaml:7: "),
        (REQUEST.encode("gb18030"), "a.yaml:6: the file is not UTF-8"),
        (f"{REQUEST}\0", "a.yaml: "),
        ("kind: Deployment", "a.yaml:1: this is neither"),
        ("hello", "a.yaml:1: this is neither"),
        ("# nothing yet", "the files have no dataset"),
        ("&a [*a]", "an alias contains itself"),
        pytest.param("- " * 100_000, "nested too deeply", id="deep"),
    ],
)
def test_invalid_yaml_is_located(tmp_path: Path, content: str | bytes, expected: str) -> None:
    assert expected in get_error(tmp_path, content)


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        ('{"name": "a", "name": "b"}', "a.json: name occurs twice"),
        ('{\n"name": "a",\n}', "a.json:2: "),
        ("", "a.json:1: "),
        (json.dumps([DATASET, DATASET | {"retention_ms": 1e3}]), "a.json, item 2: retention_ms"),
        (json.dumps([DATASET, DATASET]), "item 2: trees is already defined in "),
        pytest.param("[" * 1_000_000, "a.json", id="deep"),
    ],
)
def test_invalid_json_is_located(tmp_path: Path, content: str, expected: str) -> None:
    assert expected in get_error(tmp_path, content, "a.json")


def test_sizes_are_limited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cli.apply_documents.VALUES_MAX", 1_000)
    with pytest.raises(InvalidDocument, match="too many values"):
        parse_documents(BOMB.encode(), "a.yaml")
    monkeypatch.setattr(apply_files, "OBJECTS_MAX", 1)
    assert "more than 1 objects" in get_error(tmp_path, f"{REQUEST}---\n{json.dumps(DATASET)}")
    monkeypatch.setattr(apply_files, "FILE_BYTES_MAX", 10)
    assert "a file may have at most" in get_error(tmp_path, REQUEST)


def test_directories_are_searched_once_without_hidden_files(tmp_path: Path) -> None:
    for name, text in {".github/ci.yml": "on: push", "README.md": "#", "a/b.yml": REQUEST}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "a" / "loop").symlink_to(tmp_path)
    [definition] = load_definitions([tmp_path, tmp_path / "a" / "b.yml"])
    assert definition.location == f"{tmp_path}/a/b.yml:1"
