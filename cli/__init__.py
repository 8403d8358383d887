"""`concordat`: the command line for people, over HTTP with a node and on ledger files.

    main        names the module of each command     groups   loads that module when it is needed
    client      HTTP with a node, and its problems   faults   explains all other errors
    show        tables and JSON

Exit codes: 0 done, and for `audit verify` everything holds · 1 refused, failed or found something ·
2 wrong usage · 3 the node cannot be reached.
"""
