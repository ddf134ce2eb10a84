"""Encodes the calls of a client, and waits for their results."""
