"""The storage of replicated state: the registry of tables, typed run records, and row access."""
