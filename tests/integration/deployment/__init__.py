"""Nodes with reverse proxies, private CAs, hardware security modules and Kubernetes."""
