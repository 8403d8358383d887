"""An example app that decides who gets a bus pass.

It asks the registry whether the applicant is registered.

    URL=… TOKEN=… GRANT=… GENESIS=… python examples/bus_pass.py SYN-0001 SYN-0002

`concordat-node dev` prints these four; docs/guides/building-an-application.md leads there step by
step.
"""

import os
import sys

from concordat_client import Client, ConcordatError


def decide(node: Client, grant_id: str, applicant: str) -> str:
    """Decide on one application. Returns the decision and its receipt as text."""
    case = f"bus-pass-{applicant}"
    answer = node.exchange(
        grant_id,
        purpose=node.grant(grant_id)["purpose"],
        case=case,
        query={"where": {"id_number": applicant}},
        fields=["registered"],
        key=case,  # asked twice within ten minutes, it is one exchange with one receipt
    )
    registered = [row["registered"] for row in node.rows(answer)]
    if not registered:
        decision = "is unknown to the registry: no pass"
    else:
        decision = "gets a pass" if registered[0] else "is not registered here: no pass"
    return f"{applicant} {decision} (receipt {answer.receipt_record[:16]}…)"


def main() -> None:
    """Decide on the applicants that the command line names."""
    names = ("URL", "TOKEN", "GRANT", "GENESIS")
    if missing := [name for name in names if not os.environ.get(name)]:
        sys.exit(f"Set {', '.join(missing)}: `concordat-node dev` prints the lines.")
    url, token, grant_id, genesis = (os.environ[name] for name in names)
    try:
        with Client(url, token, genesis=genesis) as node:
            for applicant in sys.argv[1:]:
                print(decide(node, grant_id, applicant))
    except ConcordatError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
