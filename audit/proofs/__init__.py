"""Proof files: self-contained proofs of one statement, which anyone with the genesis can verify.

    format           the file format, in canonical JSON
    build            builds a proof from a store, as of its newest certificate
    verify           verifies a proof offline, independently of `build`
    trust            follows the voter chain to find who may certify a block
    consistency      proves that one tree is a prefix of another
    invitation       the genesis and a voter chain in one file, for a new node
    certified_view   verifies records, items and state values against the certified block
    access_log       verifies a person's access log
    bundle           verifies an evidence bundle, the full account of one exchange
    consent          verifies a consent and its withdrawal
    grant            verifies a grant's status, request and approved terms
    omission         verifies that a usage index omits an exchange

The chain of trust starts at the genesis, and every link is in the file:

    genesis ── voters ──> certificate ── tree ──> block header ── state root ──> state proofs
                                    └── tree ──> record ── items root ──> item

A proof is valid as of its certificate, and says nothing about later blocks. If the voters have
changed since genesis, verification also needs the voter chain, a separate file that many proofs
share.
"""
