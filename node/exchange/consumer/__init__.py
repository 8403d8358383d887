"""The consumer's side of an exchange. Start with `client`."""
