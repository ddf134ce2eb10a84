"""The messages between clients and nodes and between nodes, and their validation."""
