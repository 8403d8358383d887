"""Expires retention periods, and destroys the data that belongs to them."""
