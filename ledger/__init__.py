"""Concordat's formats and proofs.

This package is pure: it uses no files, no sockets, no clock and no randomness. It imports no other
package of Concordat, so an auditor can use it alone.

| subject                                      | module                                            |
|----------------------------------------------|---------------------------------------------------|
| encoding of values, rules for text           | `codec`, `types`                                  |
| signatures, and the statements they cover    | `signatures`, `statements`                        |
| records, and their attachments               | `records`, `attachments`                          |
| blocks, and the Raft entries they come from  | `blocks`                                          |
| genesis and enrolment                        | `genesis`                                         |
| Merkle tree, its tiles, heads of lists       | `tree` builds proofs, `proofs` checks them        |
| signatures on the tree, certificates         | `notes`, `checkpoints`                            |
| witnesses and transparency-log tools         | `witnesses`, `tlog_proofs`                        |
| state tree, its proofs and stored pages      | `state_tree`                                      |
| evidence against nodes                       | `evidence`                                        |
| keys of a node's store, and reading from it  | `store_keys`                                      |
| containers with a limit                      | `bounded`                                         |

`docs/reference/formats.md` has the rules, `docs/reference/format-fields.md` the fields of each
format.
"""
