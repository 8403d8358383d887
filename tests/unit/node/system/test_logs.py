"""`logs`: logging is rate limited and never blocks the node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.requirements import needs_device

from node.system.logs import (
    BUFFER_BYTES_MAX,
    LINES_PER_MINUTE_MAX,
    LogRateLimiter,
    NonBlockingStream,
)

LINE = b"x" * 1_023 + b"\n"


def test_suppressed_line_count_is_reported_in_next_minute() -> None:
    limit = LogRateLimiter()
    said = [limit.admit(b"a", now_s=1.0) for _ in range(LINES_PER_MINUTE_MAX + 3)]
    assert said == [0] * LINES_PER_MINUTE_MAX + [None] * 3
    assert [limit.admit(b"a", now_s=61.0) for _ in range(2)] == [3, 0]


def test_unread_lines_are_dropped_and_counted() -> None:
    reader, writer = os.pipe()
    file = NonBlockingStream(writer)
    lines = 2 * BUFFER_BYTES_MAX // len(LINE)
    for _ in range(lines):
        assert file.write(LINE) == len(LINE)
    output = b""
    while b"were dropped" not in output:
        output += os.read(reader, 1 << 20)
    kept, said = output.count(LINE), output.splitlines()[-1]
    assert 0 < kept < lines
    assert b'"lines": %d' % (lines - kept) in said
    os.close(writer)
    os.close(reader)


def test_new_reader_is_sent_count_of_lines_lost_without_reader(tmp_path: Path) -> None:
    path = tmp_path / "log"
    os.mkfifo(path)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    file = NonBlockingStream(os.open(path, os.O_WRONLY))
    file.write(b"first\n")
    file.drain(10.0)
    assert os.read(reader, 100) == b"first\n"
    os.close(reader)
    file.write(b"lost\nlost too\n")
    file.drain(10.0)
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    file.write(b"second\n")
    file.drain(10.0)
    second, said = os.read(reader, 1_000).splitlines()
    assert b'"lines": 2' in said and b"were dropped" in said and second == b"second"
    os.close(reader)


PROGRAM = """
import logging, sys, threading, warnings
import structlog
from node.system import logs
logs.configure()
log = structlog.get_logger("concordat")
print("ready")
log.info("one", word="wörd")
logging.getLogger("uvicorn").error("two")
warnings.warn("three")
thread = threading.Thread(target=lambda: 1 / 0)
thread.start()
thread.join()
log.info("last")
raise SystemExit(7)
"""


def test_all_output_is_flushed_at_exit() -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, check=False)
    assert done.returncode == 7 and done.stdout == b"ready\n"
    said = done.stderr.decode()
    offsets = [said.index(word) for word in ("wörd", "two", "three", "ZeroDivision", '"last"')]
    assert offsets == sorted(offsets)


@pytest.mark.slow
def test_full_disk_or_closed_streams_do_not_stop_process() -> None:
    needs_device("/dev/full")
    for streams in (">/dev/full 2>/dev/full", ">&- 2>&-"):
        command = ["sh", "-c", f'exec "$@" {streams}', "sh", sys.executable, "-c", PROGRAM]
        assert subprocess.run(command, check=False).returncode == 7
