"""Coverage-guided fuzzing of the peer protocol with atheris (libFuzzer): `make fuzz`.

Accepts libFuzzer options, such as `-max_total_time=60`, and corpus directories.
"""

import logging
import sys
import tempfile
from pathlib import Path

import atheris

with atheris.instrument_imports(include=["node", "ledger", "consensus"]):
    from conformance.fuzz.peer_streams import check, framed, samples, unframed


def check_both(data: bytes) -> None:
    """Check the raw bytes, and the same bytes as frames with correct lengths."""
    check(data)
    check(framed(data))


if __name__ == "__main__":
    logging.disable()
    with tempfile.TemporaryDirectory(prefix="concordat-fuzz-") as folder:
        for number, sample in enumerate(samples()):
            (Path(folder) / f"sample-{number}").write_bytes(sample)
            (Path(folder) / f"short-{number}").write_bytes(unframed(sample))
        atheris.Setup([*sys.argv, folder], check_both)
        atheris.Fuzz()
