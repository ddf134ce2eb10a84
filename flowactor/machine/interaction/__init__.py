"""The interaction of open runs with clients: updates, signal ids, promises, streams, heartbeats."""
