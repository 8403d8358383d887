"""Base paths, slashes and number signs never make it unclear which operation is called."""

import pytest

from contracts.services import Operation, Service, SubjectLocator
from node.gateway.protocols.messages import CallRefused, HttpRequest
from node.gateway.protocols.rest import match_request, remove_base_path
from node.gateway.protocols.xml import InvalidXml

PERSON = (SubjectLocator("path", "id"),)
SERVICE = Service(
    "rest",
    bytes(32),
    (
        Operation("root", "read", "GET", "/"),
        Operation("file", "read", "GET", "/files/{path}", allows_slashes=True),
        Operation("version", "read", "GET", "/files/{name}/at/{ref}", allows_slashes=True),
        Operation("share", "write", "POST", "/files/{name}/share"),
        Operation("form", "read", "GET", "/forms/{path}", allows_slashes=True, closed=True),
        Operation(
            "scan", "read", "GET", "/p/{id}/{path}", allows_slashes=True, request_subjects=PERSON
        ),
        Operation("posts", "read", "GET", "/tags/{name}/posts"),
        Operation("case", "read", "GET", "/cases/{id}"),
        Operation("case_notes", "read", "GET", "/cases/{id}/notes"),
        Operation("case_file", "read", "GET", "/cases/{id}/files/{path}"),
        Operation("source", "read", "GET", "/src/{owner}/{repo}/{path}", allows_slashes=True),
        Operation("secret", "read", "GET", "/src/secret/{path}", allows_slashes=True),
        Operation("page", "read", "GET", "/wiki/{name}", allows_slashes=True),
        Operation("items", "read", "GET", "/items"),
        Operation("tenant_items", "read", "GET", "/{tenant}/items"),
        Operation("tenant_cars", "read", "GET", "/{tenant}/cars"),
    ),
    unpublished_paths=(
        "/files/export",
        "/files/{name}/owner",
        "/files/private/{path}",
        "/wiki/{name}/",
    ),
    credential_parameters=("sudo",),
    base_path="/v1",
)


def resolve(path: str) -> str:
    request = remove_base_path(SERVICE, HttpRequest("GET", path, "", (), b""))
    return match_request(SERVICE, request).operation.name


@pytest.mark.parametrize(
    ("path", "operation"),
    [
        ("/v1", "root"),
        ("/v1/files/a/b", "file"),
        ("/v1/v1/items", "tenant_items"),
        ("/v1/cars", "tenant_cars"),
        ("/v10/items", "tenant_items"),
        ("/files/a/b/c/d/e/f/g.txt", "file"),
        ("/files/a/b/", "file"),
        ("/files/a%2Fb/c", "file"),
        ("/files/a/%231.txt", "file"),
        ("/files/a/at/heads/main", "version"),
        ("/forms/a%2Fb", "form"),
        ("/p/1/a/b%23c", "scan"),
        ("/tags/C++%20&%20%E7%8E%8B,%205%25/posts", "posts"),
        ("/src/ada/tools/a/b.txt", "source"),
        ("/wiki/a/b", "page"),
        ("/files/a/at/heads%2Fmain", "version"),
    ],
)
def test_path_selects_its_operation(path: str, operation: str) -> None:
    assert resolve(path) == operation


@pytest.mark.parametrize(
    "path",
    [
        "/v1/items",
        "/v1/v1/v1/items",
        "/v1/../items",
        "/v1/files/export",
        "/files/export/",
        "/files/export/a",
        "/files/export%23",
        "/files/a/owner",
        "/files/a/Owner.json",
        "/files/a/owner/",
        "/files/a/b/owner",
        "/files/a%2Fb%2Fowner",
        "/files/a/b/at/main",
        "/files/a/owner/b",
        "/files/a/owner%23",
        "/files/a%2Fowner",
        "/files/a/owner%2Fb",
        "/files/a/share",
        "/files/private/a/b",
        "/files/private%2Fa%2Fb",
        "/files/a%2Fat%2Fb%2Fc",
        "/files/a/../export",
        "/files/a/..%23",
        "/files/a//b",
        "/forms/a%23b",
        "/tags/a/posts/b",
        "/unknown/a/b",
        "/tags/C%23/posts",
        "/cases/1%2Fundescribed",
        "/cases/1%2fundescribed/notes",
        "/cases/1%EF%BC%8Fundescribed",
        "/cases/1%252Fundescribed",
        "/cases/1%23",
        "/cases/1%3F/notes",
        "/p/1%2Fundescribed/a",
        "/p/1%23/a",
        "/cases/1%2Ffiles%2Fa.txt",
        "/cases/1%2Ffiles%2Fd%2Fa.txt",
        "/cases/1%2Ffiles%2Fd%2Fa.txt%23/notes",
        "/cases/1%23/notes",
        "/src/secret/d/a.txt",
        "/src/secret%2Fd/e/a.txt",
        "/wiki/a/",
        "/wiki/a/b/",
        "/wiki/a%2F",
    ],
)
def test_path_that_could_reach_something_else_is_refused(path: str) -> None:
    with pytest.raises(CallRefused):
        resolve(path)


@pytest.mark.parametrize("body", [b"<a>", '<!DOCTYPE a SYSTEM "b"><a/>'.encode("cp037")])
def test_only_json_may_be_mislabelled_as_xml(body: bytes) -> None:
    request = HttpRequest("POST", "/files/a/share", "", (("content-type", "text/xml"),), body)
    with pytest.raises(InvalidXml):
        match_request(SERVICE, request)


@pytest.mark.parametrize("query", ["sudo=bob", "SUDO=bob", "a=1;sudo=bob", "sudo[]=bob"])
def test_parameter_that_selects_another_user_is_refused(query: str) -> None:
    with pytest.raises(CallRefused, match="credentials"):
        match_request(SERVICE, HttpRequest("GET", "/items", query, (), b""))


@pytest.mark.parametrize("body", [b"sudo=bob", b"a=1&SUDO=bob", b"a=;&sudo=bob"])
def test_form_field_that_selects_another_user_is_refused(body: bytes) -> None:
    headers = (("content-type", "application/x-www-form-urlencoded"),)
    assert match_request(SERVICE, HttpRequest("POST", "/files/a/share", "", headers, b"a=1"))
    with pytest.raises(CallRefused):
        match_request(SERVICE, HttpRequest("POST", "/files/a/share", "", headers, body))
