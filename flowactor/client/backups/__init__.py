"""Takes backups, on request or on a schedule."""
