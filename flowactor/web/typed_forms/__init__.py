"""Forms that are generated from JSON Schemas. They know nothing of requests or of the cluster."""
