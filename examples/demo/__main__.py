"""Entry point of `make demo`: `PYTHONPATH=examples python -m demo`."""

import signal
import sys

import click

from demo.story import run_demo


@click.command()
@click.option("--keep", is_flag=True, help="Leave the cluster running and print how to use it.")
def main(keep: bool) -> None:
    """Run five departments that share data under grants, and audit their ledger."""
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:  # `nohup` ignores it
        signal.signal(signal.SIGHUP, signal.default_int_handler)
    sys.exit(run_demo(keep=keep))


if __name__ == "__main__":
    main()
