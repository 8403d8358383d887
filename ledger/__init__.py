"""Concordat's data formats and proofs.

This package performs no I/O, reads no clock and draws no randomness. It imports no other Concordat
package, so an auditor can use it on its own.

| subject                                      | module                                            |
|----------------------------------------------|---------------------------------------------------|
| canonical encoding, validation of strings    | `codec`, `types`                                  |
| recognition of data from later versions      | `unknown_fields`                                  |
| titles in several languages                  | `translations`                                    |
| signatures and the statements they cover     | `signatures`, `statements`                        |
| records and their attachments                | `records`, `attachments`                          |
| blocks and the Raft entries they come from   | `blocks`                                          |
| genesis and enrolment                        | `genesis`                                         |
| Merkle tree, tiles, list heads               | `tree` builds proofs, `proofs` verifies them      |
| signed tree heads, certificates              | `notes`, `checkpoints`                            |
| trust anchors                                | `anchors`                                         |
| witnesses and transparency-log tools         | `witnesses`, `tlog_proofs`                        |
| state tree, its proofs and stored pages      | `state_tree`                                      |
| evidence of misbehaviour by nodes            | `evidence`                                        |
| key layout of a node's store                 | `store_keys`                                      |
| verifiable random function                   | `vrf`                                             |
| bounded cache, fair quotas                   | `quotas`                                          |
| line endings and encodings of text files     | `text_files`                                      |
| formatting of timestamps                     | `timestamps`                                      |
| errors for invalid input                     | `errors`                                          |

`docs/reference/formats.md` specifies the formats, and `docs/reference/format-fields.md` lists their
fields.
"""
