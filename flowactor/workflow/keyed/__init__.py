"""Keyed actors: objects whose attributes are stored, and that handle one message at a time."""
