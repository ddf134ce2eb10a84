"""User values as JSON: for people, for the HTTP API, and in JSON Schemas."""
