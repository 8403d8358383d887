"""`concordat audit`: commands that verify and query ledgers and proofs."""
