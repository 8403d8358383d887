"""Sealed copies of subject tags, with which access logs survive the loss of a provider's disk.

    recovery key ── seals ──> tag key ── seals ──> the tags of one receipt

A provider leaves both with the grant's *holder*, which cannot open them. That is the consumer,
unless its disk is the provider's. A third department stands by while it is down. The holder stores
them in the scope of the tag key, so they expire with their receipts. All of this needs rules 2.

| module      | what it does                                                               |
|-------------|----------------------------------------------------------------------------|
| `sealing`   | the content of a copy, which is padded to a size that the ledger implies   |
| `sealer`    | encrypts and decrypts with a provider's keys                               |
| `protocol`  | the messages, and who holds the copies of a grant                          |
| `client`    | calls holders, and leaves a slow one alone for a while                     |
| `depositor` | a provider sends copies before it responds, and later any that are missing |
| `holder`    | a holder stores what certified receipts account for, and returns it        |
| `fetcher`   | a provider asks for the keys and tags that it has lost                     |
"""
