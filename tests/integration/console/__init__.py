"""The console's alerts, tables and exchange pages, and email notifications."""
