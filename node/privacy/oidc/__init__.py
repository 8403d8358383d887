"""Validates ID tokens with the keys that OpenID Connect providers publish."""
