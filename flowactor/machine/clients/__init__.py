"""The state that clients keep in a group apart from any run: sessions and variables."""
