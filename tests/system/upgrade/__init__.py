"""Upgrades a consortium from one real installation to another."""
