"""Integrations with other libraries. Each needs an extra, and uses only flowactor's public API."""
