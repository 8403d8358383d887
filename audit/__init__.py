"""Audit: checks a ledger from its bytes. It trusts the genesis file alone, and no node.

It shares formats and contracts with the node, but no consensus or storage code.

    verify     the numbered steps, from genesis to the newest certificate
    findings   every finding: its code, its meaning, what to do
    replay     executes a ledger again, and makes every stored key that follows from it
    proofs     proves one statement about a ledger in a file that stands alone
    export     writes a ledger as static files for transparency-log tools
    forks      compares two ledgers: same, prefix or fork, and where
    signed     reads from stores what nodes have signed
    admissions proves which department answers for a node that joined later
    blame      finds nodes that signed two statements of which no honest node signs both
    evidence   shows two such statements in a file that stands alone
    clocks     compares block times with their signers' clocks
    gaps       compares both halves of every exchange
    tables     makes tables of a ledger by executing it again
    tallies    counts who read how much, from certified blocks
    alerts     finds what stands out in these counts
    questions  answers auditors' questions in SQL over these tables
    listed     proves that an answer about readers is complete
    reach      finds who can have seen which data, also through derived data
    graph      finds circles and irreplaceable providers in the sharing graph
    drawing    draws the sharing graph
    memory     keeps the last checkpoint that this auditor has seen of each ledger
    sources    reads a ledger's bytes from a data directory, an export or a running node
"""
