"""The other nodes: connections, failure detector, wall clocks, and versions of data directories."""
