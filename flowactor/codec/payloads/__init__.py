"""The reference codec of user values, and its input checks. ``api`` is the entry point."""
