"""Block sync, catching up, the recovery runbook and disaster recovery."""
