"""Checkers of Raft: safety, leadership and flow control."""
