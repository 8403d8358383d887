"""Usage statistics, key figures and alert rules. Start with `usage_stats`.

The console and the auditor compute them with the same code, so that their figures agree.
"""
