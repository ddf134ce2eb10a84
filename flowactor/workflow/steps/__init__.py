"""Steps, and the API that step bodies use. ``definition`` is the entry point."""
