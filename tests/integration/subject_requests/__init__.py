"""Data subjects' requests, and the notices to the recipients of corrected data."""
