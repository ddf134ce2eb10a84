"""Reads values whose classes have changed since the values were stored."""
