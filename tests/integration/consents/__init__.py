"""People give and withdraw consent, and providers enforce it."""
