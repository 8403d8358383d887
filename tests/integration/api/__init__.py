"""The HTTP API as a whole: errors, permissions, retries and hostile clients."""
