"""Static checks that pages work under a sub-path, and the validation of `console.public_url`."""

import re
from pathlib import Path
from unittest.mock import Mock

import pytest
from fastapi.routing import iter_route_contexts

from node.config import TOP_LEVEL_PATHS, load_config
from node.errors import ConfigInvalid
from node.web.console.app import PACKAGE_DIR
from node.web.console.oidc import is_safe_redirect
from node.web.console.views import PAGES
from node.web.http.app import create_api

URL_ATTRIBUTE = re.compile(r'\b(?:href|src|action|formaction|data-proof|data-list)="(.{1,40})')

WORKS_UNDER_SUB_PATH = re.compile(
    r"[#?]|\{\{ (root_path |static\(|language_url\(|download_url\(|return_to |portal_url |target )"
    r"|\{\{ url \}\}/(verify|my-data)\""  # another department's console
)

QUERY_ONLY = dict.fromkeys(
    ("grants.html", "ledger_macros.html"), ("{{ first_url }}", "{{ next_url }}")
) | {"table_macros.html": ("{{ page.previous_url }}", "{{ page.next_url }}")}


def test_urls_in_templates_begin_with_the_root_path() -> None:
    urls = [
        (path.name, url)
        for path in (PACKAGE_DIR / "templates").iterdir()
        for line in re.split(r" (?=[a-z-]+=\")", path.read_text(encoding="utf-8"))
        for url in URL_ATTRIBUTE.findall(line)
    ]
    assert len(urls) > 100
    assert [
        (name, url)
        for name, url in urls
        if not (WORKS_UNDER_SUB_PATH.match(url) or url.startswith(QUERY_ONLY.get(name, ())))
    ] == []


def test_scripts_and_styles_have_no_root_relative_urls() -> None:
    found = [
        (path.name, line)
        for path in PACKAGE_DIR.parent.glob("*/static/*")
        for line in path.read_text(encoding="utf-8").splitlines()
        if re.search(r"([\"'`]|url\()/[a-z$]", line) and not line.lstrip().startswith("//")
    ]
    assert found == []


def test_no_route_can_be_mistaken_for_a_sub_path() -> None:
    routes = [*iter_route_contexts(create_api(Mock()).routes), *PAGES]
    assert {each.path for each in routes if not TOP_LEVEL_PATHS.match(each.path or "")} == {"/"}


def write_config(folder: Path, public_url: str) -> Path:
    path = folder / "node.toml"
    path.write_text(f'[node]\ndepartment = "a"\n[console]\npublic_url = "{public_url}"\n', "utf-8")
    return path


@pytest.mark.parametrize(
    ("url", "root_path"),
    [("https://a/", ""), ("http://[::1]:8/b/c/", "/b/c"), ("https://a/consoles", "/consoles")],
)
def test_sub_path_comes_from_the_public_url(tmp_path: Path, url: str, root_path: str) -> None:
    assert load_config(write_config(tmp_path, url)).console.root_path == root_path


@pytest.mark.parametrize("path", ["/console", "/v1/a", "//b", "/a/../b", "/a?b", "/a;b", "/é"])
def test_ambiguous_sub_path_is_refused(tmp_path: Path, path: str) -> None:
    with pytest.raises(ConfigInvalid, match=r"console\.public_url"):
        load_config(write_config(tmp_path, f"https://a{path}"))


def test_redirect_after_sign_in_cannot_leave_the_sub_path() -> None:
    assert not any(map(is_safe_redirect, ["/../a", "/a/%2E./%2e%2e/b"]))
    assert is_safe_redirect("/console/catalogue?q=/..")


def test_secret_of_my_data_requires_its_issuer(tmp_path: Path) -> None:
    path = write_config(tmp_path, "https://data.example")
    with path.open("a", encoding="utf-8") as file:
        file.write('my_data_secret_file = "env:SECRET"\n')
    with pytest.raises(ConfigInvalid, match=r"requires console\.my_data_issuer"):
        load_config(path)
