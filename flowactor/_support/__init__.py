"""Small helpers that know nothing about workflows, such as lazy imports and fork safety."""
