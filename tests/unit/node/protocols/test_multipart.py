"""Tests of finding the root part of a multipart/related message."""

import tracemalloc
from itertools import chain, repeat

import pytest

from node.protocols.multipart import InvalidMultipart, parse_root, stream_root

TYPE = 'multipart/related; start-info="a; action=\\"b\\""; boundary="edge"; start="<root>"'
START = (
    b"--edge\r\nContent-ID: <root>\r\nContent-Type: text/xml;\r\n charset=utf-8\r\n\r\n<a/>\r\n"
    b"--edge\r\nContent-ID: <file>\r\n\r\n"
)
END = b"\r\n--edge--\r\n"
MESSAGE = START + b"\x00\xff" + END


@pytest.mark.parametrize("message", [MESSAGE, b"\r\n" + MESSAGE, MESSAGE.replace(b"\r", b"")])
def test_the_root_is_found_however_the_message_is_split(message: bytes) -> None:
    root = parse_root(TYPE, message)
    assert (root.headers["content-type"], root.body) == ("text/xml; charset=utf-8", b"<a/>")
    for size in range(1, len(message) + 1):
        chunks = (message[offset : offset + size] for offset in range(0, len(message), size))
        streamed, body = stream_root(TYPE, chunks, root_bytes_max=100)
        assert (streamed, b"".join(body)) == (root, message)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (b"<file>", b"<root>"),
        (b"<file>", b"cid:%52oot"),
        (b"<root>", b"<other>"),
        (b"<root>", b"<root>\r\nContent-ID: <other>"),
        (b"<root>", b"<root>\r\nContent-Transfer-Encoding: quoted-printable"),
        (b"<root>", b"<root>\r\nContent-Transfer-Encoding : base64"),
        (b"<root>", b"<root>\r\nX: y\nContent-Transfer-Encoding: base64"),
        (b"<root>", b"<root>\r\nContent-Encoding: gzip"),
        (b"<root>", b"<root>\r\nContent-Length: 2"),
        (b"--edge\r\nContent-ID: <root>", b"<b/>\r\n--edge\r\nContent-ID: <root>"),
        (b"\r\nContent-ID: <file>", b"\r\n Content-ID: <file>"),
        (b"<a/>", b"<a>--edge\r\n\r\n</a>"),
        (b"<a/>", b"<a>\n--edge\n\n</a>"),
        (b"<a/>", b"<a>\r\n--edge2\r\n\r\n</a>"),
        (END, b""),
        (END, END + b"<b/>"),
        (END, END + MESSAGE),
        (END, b"\r\n--edge\r\n\r\n" * 1000 + END),
    ],
    ids=lambda value: repr(value[:60]),
)
def test_an_ambiguous_body_is_refused(old: bytes, new: bytes) -> None:
    with pytest.raises(InvalidMultipart):
        parse_root(TYPE, MESSAGE.replace(old, new))


@pytest.mark.parametrize(
    "parameters",
    [
        "",
        "boundary=edge; boundary=other",
        "boundary=edge; boundary*0=other",
        'x="; boundary=other"; boundary=edge',
        'x="; boundary=edge;"',
        'boundary="ed\\ge"',
        'boundary=edge; start="<file>"',
        'boundary=edge; start="<root>"; START="<file>"',
    ],
)
def test_an_ambiguous_content_type_is_refused(parameters: str) -> None:
    with pytest.raises(InvalidMultipart):
        parse_root(f"multipart/related; {parameters}", MESSAGE)


def test_a_gigabyte_attachment_streams_in_constant_memory() -> None:
    chunks = chain([START], repeat(bytes(2**20), 1024), [END])
    tracemalloc.start()
    try:
        _, body = stream_root(TYPE, chunks, root_bytes_max=1000)
        assert sum(map(len, body)) == len(START) + 2**30 + len(END)
        assert tracemalloc.get_traced_memory()[1] < 2**23
    finally:
        tracemalloc.stop()


def test_an_endless_root_and_a_truncated_attachment_are_refused() -> None:
    with pytest.raises(InvalidMultipart, match="too large"):
        stream_root(TYPE, chain([b"--edge\r\n"], repeat(b"x")), root_bytes_max=1000)
    _, body = stream_root(TYPE, iter([START, b"cut"]), root_bytes_max=1000)
    with pytest.raises(InvalidMultipart, match="closing boundary"):
        list(body)
