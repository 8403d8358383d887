"""People see who accessed their data: subject tags, the usage index and the portal."""
