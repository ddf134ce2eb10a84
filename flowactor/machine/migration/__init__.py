"""The hash slots that a group serves, and their migration between groups."""
