"""The migrations of the bookkeeping tables."""
