"""One workload, its implementation on each engine, and the rounds that compare them."""
