"""People's consents, which the portal collects and each provider enforces."""
