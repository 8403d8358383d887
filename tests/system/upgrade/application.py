"""A consumer's application, which runs with the client of one installation.

    python application.py URL TOKEN GENESIS

Each line of input names a dataset or grant and a purpose, in JSON. The application looks a person
up, verifies the receipt, and prints one line with the result or the error.
"""

import json
import sys
from pathlib import Path

from concordat_client import Client, ConcordatError

QUERY = {"where": {"id_number": "SYN-000100"}}


def main(url: str, token: str, genesis: str) -> None:
    with Client(url, token, genesis=Path(genesis).read_bytes()) as client:
        for number, line in enumerate(sys.stdin):
            dataset, purpose = json.loads(line)
            try:
                result = client.exchange(dataset, purpose=purpose, case=f"A-{number}", query=QUERY)
            except ConcordatError as error:
                outcome = {"error": f"{error.code}: {error}"}
            else:
                outcome = {
                    "rows": list(result),
                    "exchange_id": result.exchange_id,
                    "grant_id": result.receipt["grant_id"],
                }
            print(json.dumps(outcome), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
