"""`config`: errors identify the file, the setting and the closest valid name."""

from pathlib import Path

import pytest

from node.config import load_config, load_hosted_config, parse_address
from node.errors import ConfigInvalid, Unavailable

MINIMAL = '[node]\ndepartment = "housing"\n'


def write_config(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "node.toml"
    path.write_text(text, encoding="utf-8")
    return path


def test_minimal_file_gets_defaults(tmp_path: Path) -> None:
    config = load_config(write_config(tmp_path, MINIMAL))
    assert config.node.department == "housing"
    assert config.rpc.tick_ms == 50 and config.http.listen == "127.0.0.1:8400"
    assert config.path(config.node.data) == (tmp_path / "data").resolve()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[node]\n", "node.department is missing"),
        (MINIMAL + "[nod]\n", "unknown section [nod]; did you mean node?"),
        (MINIMAL + "[zzz]\n", "valid names are: node, rpc"),
        (
            MINIMAL + "[rpc]\ntick_mss = 3\n",
            "rpc.tick_mss is an unknown setting; did you mean tick_ms?",
        ),
        (MINIMAL + '[rpc]\ntick_ms = "3"\n', "rpc.tick_ms = '3': Expected `int`, got `str`"),
        (MINIMAL + "[rpc]\ntick_ms = true\n", "rpc.tick_ms = True: Expected `int`, got `bool`"),
        (MINIMAL + "[rpc]\nlisten = 3\n", "rpc.listen = 3: Expected `str`, got `int`"),
        (MINIMAL + "[rpc]\ntick_ms = 1\n", "rpc.tick_ms = 1: Expected `int` >= 5"),
        (MINIMAL + '[mail]\nlanguage = "de"\n', "language = 'de': Expected one of 'en', 'zh-Hans'"),
        (MINIMAL + '[http]\nlisten = "8400"\n', "http.listen = '8400' is not host:port"),
        (MINIMAL + '[http]\nlisten = "a:99999"\n', "is not host:port"),
        (MINIMAL + '[http]\nlisten = "a:²"\n', "is not host:port"),
        (MINIMAL + '[http]\ntls_key = "k.pem"\n', "must be set together"),
        (MINIMAL + "rpc = 3\n", "node.rpc is an unknown setting"),
        ("rpc = 3\n" + MINIMAL, "rpc = 3: Expected `object`"),
        (MINIMAL + '[peers]\nabc = "x:1"\n', "peers.abc is not a node id"),
        (
            MINIMAL + "[hosted_departments]\ntransport = 3\n",
            "hosted_departments.transport = 3: Expected `str`",
        ),
        (MINIMAL + '[outgoing]\nproxy = "http://u:p@proxy"\n', "must not contain credentials"),
        (MINIMAL + '[outgoing]\nproxy_user = "node"\n', "must be set together"),
        (MINIMAL + '[jwks_mirrors]\n"https://a" = "http://b"\n', "not an HTTPS URL"),
        (MINIMAL + '[console]\nissuer = "https://id.example"\n', "requires console.client_id"),
        (
            MINIMAL + '[console]\ntime_zone = "Asia/Shangri-La"\n',
            "'Asia/Shangri-La' is not a time zone",
        ),
        (MINIMAL + '[roles]\nclerks = "stewart"\n', "is not a valid role; did you mean steward?"),
        (MINIMAL + "[node]\n", "is not valid TOML"),
        ("\x00", "is not valid TOML"),
    ],
)
def test_invalid_setting_is_reported(tmp_path: Path, text: str, said: str) -> None:
    path = write_config(tmp_path, text)
    with pytest.raises(ConfigInvalid) as refused:
        load_config(path)
    assert said in str(refused.value) and str(path) in str(refused.value)
    assert "concordat-node check" in refused.value.remedy


def test_hosted_directory_must_exist_and_belong_to_department(tmp_path: Path) -> None:
    host = load_config(
        write_config(tmp_path, MINIMAL + '[hosted_departments]\ntransport = "guest"\n')
    )
    with pytest.raises(
        ConfigInvalid, match="hosted_departments.transport: .* does not exist"
    ) as lost:
        load_hosted_config(host, "transport")
    assert "If the directory has moved, correct this setting" in lost.value.remedy
    unfit = load_config(
        write_config(tmp_path, MINIMAL + f'[hosted_departments]\ntransport = "{"x" * 300}"\n')
    )
    with pytest.raises(Unavailable, match="name too long"):
        load_hosted_config(unfit, "transport")
    (tmp_path / "guest").mkdir()
    write_config(tmp_path / "guest", MINIMAL)
    with pytest.raises(ConfigInvalid, match="belongs to housing, not to transport"):
        load_hosted_config(host, "transport")
    with pytest.raises(ConfigInvalid, match="does not list transprt; did you mean transport"):
        load_hosted_config(host, "transprt")


def test_missing_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigInvalid, match="No such file"):
        load_config(tmp_path / "none.toml")


def test_ipv6_address_is_parsed() -> None:
    assert parse_address("listen", "[::1]:7400") == ("::1", 7400)
