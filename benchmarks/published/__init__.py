"""The published tables: which scripts measure them, and where in the manual they stand."""
