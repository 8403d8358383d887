"""Proof files: one statement about a ledger, in a file that anyone with the genesis can check.

    format   the file: JSON with one accepted spelling for each content
    build    makes a proof from a store, as of the newest certificate
    trust    finds the voters that may certify a block, along the voter chain
    check    checks a proof offline, with formats and contracts, but without `build`
             timelines  checks that records are all that exist about a grant

Trust starts at the genesis, and each link is in the file:

    genesis ── voters ──> certificate ── tree ──> block header ── state root ──> state proofs
                                    └── tree ──> record ── items root ──> item

A proof holds as of its certificate, and tells nothing of later times. If the voters have changed
since genesis, the checker also needs the voter chain, a file that many proofs share.
"""
