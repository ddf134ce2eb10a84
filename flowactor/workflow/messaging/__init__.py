"""Communication with other runs and with clients: children, updates, promises and streams."""
