"""Code that the node, the auditor and the command line share.

Nothing here decides whether a record is valid; that is the job of `contracts`.
"""
