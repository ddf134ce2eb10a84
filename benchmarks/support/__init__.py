"""Tools that many benchmarks share: options, reports, processes and prepared data."""
