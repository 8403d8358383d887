"""The provider's side of an exchange. Start with `server`."""
