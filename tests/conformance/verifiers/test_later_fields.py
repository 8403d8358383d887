"""The clients' decoders treat appended fields as the ledger does, and know every one of them."""

import json
import re
import runpy
import shutil
import subprocess
from pathlib import Path
from typing import Any

import concordat_client
import msgpack
import pytest
from concordat_client import encoding
from msgspec import inspect
from support.paths import PROJECT
from support.requirements import needs_tool

from conformance.golden.formats import find_formats
from ledger.codec import Decoder, Format, encode
from ledger.errors import Malformed, NewerVersion
from ledger.types import Natural

CLIENT = PROJECT / "client" / "concordat_client"

Layout = tuple[list[str], list[str]]
"""The names of an array's fields, and the MessagePack of the appended ones' defaults, in hex."""

TUPLES: list[Layout] = [(["language", "title"], [])]
"""The arrays that are no formats, and so cannot gain a field."""

JSON_WITH_BYTES = """
const toJson = (value) => JSON.stringify(value, (_, each) =>
  each instanceof Uint8Array ? { bytes: Buffer.from(each).toString("hex") } : each);
"""


def run_javascript(directory: Path, code: str) -> Any:
    """Run a module in a directory, and return the value of its variable `result`."""
    needs_tool("node")
    source = f"{JSON_WITH_BYTES}{code}\nconsole.log(toJson(result));"
    command = ["node", "--no-warnings", "--input-type=module", "--eval", source]
    output = subprocess.check_output(command, cwd=directory, text=True)
    return json.loads(output, object_hook=parse_bytes)


def parse_bytes(members: dict[str, Any]) -> Any:
    return bytes.fromhex(members["bytes"]) if list(members) == ["bytes"] else members


class Example(Format, frozen=True):
    name: str
    days: Natural = 0
    tags: tuple[str, ...] = ()
    digest: bytes = b""
    note: str | None = None

    later = (2, 2, 3, 3)


EXAMPLES: list[tuple[list[Any], Any]] = [
    (["a"], ["a", 0, [], b"", None]),
    (["a", 7], ["a", 7, [], b"", None]),
    (["a", 0, ["b"]], ["a", 0, ["b"], b"", None]),
    (["a", 0, [], b"\0"], ["a", 0, [], b"\0", None]),
    (["a", 0, [], b"", ""], ["a", 0, [], b"", ""]),
    ([], "invalid"),
    (["a", 0], "invalid"),
    (["a", 7, []], "invalid"),
    (["a", 7, ["b"], b""], "invalid"),
    (["a", 7, ["b"], b"\0", None], "invalid"),
    (["a", "7"], "invalid"),
    (["a", 0, [], b"", None, 1], "newer"),
]
"""Arrays, each with the values of its fields or a verdict."""


def decode_with_ledger(data: bytes) -> Any:
    try:
        value = Decoder(Example, what="example", bytes_max=100).decode(data)
    except NewerVersion:
        return "newer"
    except Malformed:
        return "invalid"
    return [value.name, value.days, list(value.tags), value.digest, value.note]


def decode_with_client(data: bytes) -> Any:
    validator = encoding.fields(
        name=encoding.text(),
        days=encoding.Later(encoding.natural, default=0),
        tags=encoding.Later(encoding.array(encoding.text()), default=[]),
        digest=encoding.Later(encoding.octets(), default=b""),
        note=encoding.Later(encoding.optional(encoding.text()), default=None),
    )
    try:
        return list(encoding.unpack(data, validator).values())
    except concordat_client.NewerVersion:
        return "newer"
    except concordat_client.InvalidProof:
        return "invalid"


@pytest.mark.parametrize("decode", [decode_with_ledger, decode_with_client])
@pytest.mark.parametrize(("array", "expected"), EXAMPLES)
def test_value_has_one_encoding(decode: Any, array: list[Any], expected: Any) -> None:
    assert decode(msgpack.packb(array)) == expected


def test_value_has_one_encoding_in_the_browser() -> None:
    inputs = json.dumps([msgpack.packb(array).hex() for array, _ in EXAMPLES])
    code = """
        import { InvalidProof, Newer, fields, later, number, unhex, unpack } from "./verify.js";
        const read = fields("name days tags digest note", {
          days: later(0, number), tags: later([]), digest: later(unhex("")), note: later(null),
        });
        const result = INPUTS.map((input) => {
          try {
            return Object.values(read(unpack(unhex(input))));
          } catch (error) {
            if (error instanceof Newer) return "newer";
            if (error instanceof InvalidProof) return "invalid";
            throw error;
          }
        });
    """
    results = run_javascript(CLIENT / "browser", code.replace("INPUTS", inputs))
    assert results == [expected for _, expected in EXAMPLES]


def describe_layout(cls: type[Format]) -> Layout:
    info = inspect.type_info(cls)
    assert isinstance(info, inspect.StructType)
    names = [*([] if info.tag is None else ["tag"]), *cls.__struct_fields__]
    defaults = cls.__struct_defaults__[len(cls.__struct_defaults__) - len(cls.later) :]
    return names, [encode(default).hex() for default in defaults]


def list_original_fields(layout: Layout) -> list[str]:
    names, defaults = layout
    return names[: len(names) - len(defaults)]


def find_differences(layouts: list[Layout], formats: list[type[Format]]) -> list[str]:
    """Compare each of a client's layouts with the formats that have the same original fields."""
    expected = {cls.__name__: describe_layout(cls) for cls in formats}
    differences = []
    for layout in layouts:
        original = list_original_fields(layout)
        matches = {
            name: each for name, each in expected.items() if list_original_fields(each) == original
        }
        if not matches and layout not in TUPLES:
            differences.append(f"no format has the fields {' '.join(original)}")
        differences += [
            f"{name} has the fields and defaults {each}, but the client has {layout}"
            for name, each in matches.items()
            if each != layout
        ]
    return differences


@pytest.fixture(scope="module")
def formats() -> list[type[Format]]:
    return [info.cls for info in find_formats().values() if issubclass(info.cls, Format)]


def test_missing_field_and_wrong_default_are_noticed() -> None:
    names, defaults = describe_layout(Example)
    assert not find_differences([(names, defaults)], [Example])
    assert find_differences([(names[:-1], defaults[:-1])], [Example])
    assert find_differences([(names, ["01", *defaults[1:]])], [Example])
    assert find_differences([(names, [])], [Example])


def test_python_client_knows_every_field(
    formats: list[type[Format]], monkeypatch: pytest.MonkeyPatch
) -> None:
    layouts: list[Layout] = []

    def record(**validators: Any) -> None:
        appended = [each for each in validators.values() if isinstance(each, encoding.Later)]
        layouts.append((list(validators), [msgpack.packb(each.default).hex() for each in appended]))

    monkeypatch.setattr(encoding, "fields", record)
    runpy.run_path(str(CLIENT / "formats.py"), run_name="concordat_client.recorded")
    calls = [re.findall(r"\bfields\(", path.read_text()) for path in CLIENT.glob("*.py")]
    in_encoding = re.findall(r"\bfields\(", (CLIENT / "encoding.py").read_text())
    assert len(layouts) == sum(map(len, calls)) - len(in_encoding), (
        "declare every format at the top level of formats.py"
    )
    differences = find_differences(layouts, formats)
    assert not differences, "\n".join(differences)


def test_browser_knows_every_field(formats: list[type[Format]], tmp_path: Path) -> None:
    shutil.copytree(CLIENT / "browser", tmp_path, dirs_exist_ok=True)
    modules = sorted(tmp_path.glob("*.js"))
    source = "".join(path.read_text() for path in modules)
    recorder = """export const fields = (names, inner = {}) => {
      const appended = names.split(" ").map((name) => inner[name]?.fallback);
      (globalThis.declared ??= []).push([names, appended.filter((each) => each !== undefined)]);
      return parseFields(names, inner);
    };
    const parseFields ="""
    verify = tmp_path / "verify.js"
    verify.write_text(verify.read_text().replace("export const fields =", recorder))
    imports = "".join(f'import "./{path.name}";' for path in modules)
    declared = run_javascript(tmp_path, f"{imports} const result = globalThis.declared;")
    for start in re.findall(r'\b(?:fields|checkedArray|itemOf)\(\s*"([^"]+)"', source):
        assert any(start in names for names, _ in declared), f"declare `{start}` at the top level"
    for names, defaults in declared:
        assert not any(each for each in defaults if isinstance(each, list | bytes)), (
            f"`isDefault` cannot compare a default of `{names}`"
        )
    layouts = [
        (names.split(), [msgpack.packb(default).hex() for default in defaults])
        for names, defaults in declared
    ]
    differences = find_differences(layouts, formats)
    assert not differences, "\n".join(differences)
