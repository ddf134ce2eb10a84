"""The applications that benchmarks run as their load."""
