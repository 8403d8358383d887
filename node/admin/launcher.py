"""Entry point of `concordat-node`, which sets up signals before the slow imports."""

import os
import signal
import sys


def main() -> None:
    """Run a command. For `run`, `node.admin.server.main.serve` later takes over the signals."""
    is_server = sys.argv[1:2] == ["run"]
    if is_server:  # no store is open yet, so there is nothing to shut down
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, lambda *_: os._exit(0))
    elif os.getpid() == 1:  # in a container, the kernel would drop these signals
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, lambda received, _: os._exit(128 + received))
    # Defers a reload until the node runs, and delivers what the image's entry point has blocked.
    signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGHUP] if is_server else [])
    from node.admin import commands

    commands.main()
