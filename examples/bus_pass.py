"""Example application that decides who is eligible for a bus pass.

It queries the registry to check whether each applicant is a registered resident.

    URL=… TOKEN=… GENESIS=… python examples/bus_pass.py SYN-0001 SYN-0002

`concordat-node dev` prints these three variables. docs/get-started/build-an-application.md builds
a similar program step by step.
"""

import os
import sys

from concordat_client import Client, ConcordatError


def decide(client: Client, applicant: str) -> str:
    """Decide one application, and return a line with the decision and its receipt."""
    result = client.exchange(
        "registry/residents",
        case=f"bus-pass-{applicant}",
        query={"where": {"id_number": applicant}},
        fields=["registered"],
    )
    registered = [row["registered"] for row in result]
    if not registered:
        decision = "is unknown to the registry: no pass"
    else:
        decision = "gets a pass" if registered[0] else "is not registered here: no pass"
    return f"{applicant} {decision} (receipt {result.receipt_record[:16]}…)"


def main() -> None:
    """Decide the application of each person given on the command line."""
    names = ("URL", "TOKEN", "GENESIS")
    if missing := [name for name in names if not os.environ.get(name)]:
        sys.exit(f"Set {', '.join(missing)}: `concordat-node dev` prints the values.")
    url, token, genesis = (os.environ[name] for name in names)
    try:
        with Client(url, token, genesis=genesis) as client:
            for applicant in sys.argv[1:]:
                print(decide(client, applicant))
    except ConcordatError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
