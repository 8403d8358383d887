"""Data subjects' access logs and inquiries, and the usage index that backs them."""
