"""`node.config`: every wrong key or value is named, with the file and the nearest right one."""

from pathlib import Path

import pytest

from node.config import load_config, load_hosted_config, parse_address
from node.errors import ConfigInvalid, Unavailable

GOOD = '[node]\ndepartment = "housing"\n'


def written(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "node.toml"
    path.write_text(text, encoding="utf-8")
    return path


def test_a_short_file_has_every_default(tmp_path: Path) -> None:
    config = load_config(written(tmp_path, GOOD))
    assert config.node.department == "housing"
    assert config.rpc.tick_ms == 50 and config.http.listen == "127.0.0.1:8400"
    assert config.path(config.node.data) == (tmp_path / "data").resolve()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[node]\n", "node.department is missing"),
        (GOOD + "[nod]\n", "unknown section [nod]; did you mean node?"),
        (GOOD + "[zzz]\n", "valid names are: node, rpc"),
        (
            GOOD + "[rpc]\ntick_mss = 3\n",
            "rpc.tick_mss is an unknown setting; did you mean tick_ms?",
        ),
        (GOOD + '[rpc]\ntick_ms = "3"\n', "rpc.tick_ms = '3': Expected `int`, got `str`"),
        (GOOD + "[rpc]\ntick_ms = true\n", "rpc.tick_ms = True: Expected `int`, got `bool`"),
        (GOOD + "[rpc]\nlisten = 3\n", "rpc.listen = 3: Expected `str`, got `int`"),
        (GOOD + "[rpc]\ntick_ms = 1\n", "rpc.tick_ms = 1: Expected `int` >= 5"),
        (GOOD + '[mail]\nlanguage = "de"\n', "language = 'de': Expected one of 'en', 'zh-Hans'"),
        (GOOD + '[http]\nlisten = "8400"\n', "http.listen = '8400' is not host:port"),
        (GOOD + '[http]\nlisten = "a:99999"\n', "is not host:port"),
        (GOOD + '[http]\nlisten = "a:²"\n', "is not host:port"),
        (GOOD + '[http]\ntls_key = "k.pem"\n', "must be set together"),
        (GOOD + "rpc = 3\n", "node.rpc is an unknown setting"),
        ("rpc = 3\n" + GOOD, "rpc = 3: Expected `object`"),
        (GOOD + '[peers]\nabc = "x:1"\n', "peers.abc is not a node id"),
        (
            GOOD + "[hosted_departments]\ntransport = 3\n",
            "hosted_departments.transport = 3: Expected `str`",
        ),
        (GOOD + '[console]\nissuer = "https://id.example"\n', "requires console.client_id"),
        (
            GOOD + '[console]\ntime_zone = "Asia/Shangri-La"\n',
            "'Asia/Shangri-La' is not a time zone",
        ),
        (GOOD + '[roles]\nclerks = "stewart"\n', "is not a valid role; did you mean steward?"),
        (GOOD + "[node]\n", "is not valid TOML"),
        ("\x00", "is not valid TOML"),
    ],
)
def test_what_is_wrong_is_named(tmp_path: Path, text: str, said: str) -> None:
    path = written(tmp_path, text)
    with pytest.raises(ConfigInvalid) as refused:
        load_config(path)
    assert said in str(refused.value) and str(path) in str(refused.value)
    assert "concordat-node doctor" in refused.value.remedy


def test_the_folder_of_a_hosted_department_has_to_be_its_own(tmp_path: Path) -> None:
    host = load_config(written(tmp_path, GOOD + '[hosted_departments]\ntransport = "guest"\n'))
    with pytest.raises(
        ConfigInvalid, match="hosted_departments.transport: .* does not exist"
    ) as lost:
        load_hosted_config(host, "transport")
    assert "If the directory has moved, correct this setting" in lost.value.remedy
    unfit = load_config(
        written(tmp_path, GOOD + f'[hosted_departments]\ntransport = "{"x" * 300}"\n')
    )
    with pytest.raises(Unavailable, match="name too long"):
        load_hosted_config(unfit, "transport")
    (tmp_path / "guest").mkdir()
    written(tmp_path / "guest", GOOD)
    with pytest.raises(ConfigInvalid, match="belongs to housing, not to transport"):
        load_hosted_config(host, "transport")
    with pytest.raises(ConfigInvalid, match="does not list transprt; did you mean transport"):
        load_hosted_config(host, "transprt")


def test_a_missing_file_is_said(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match="No such file"):
        load_config(tmp_path / "none.toml")


def test_addresses_may_be_ipv6() -> None:
    assert parse_address("listen", "[::1]:7400") == ("::1", 7400)
