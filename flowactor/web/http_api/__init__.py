"""The HTTP API, which is derived from the types of an app.

``operations`` lists what it can do. ``application`` serves that list, and ``document`` describes it
in OpenAPI, so the two cannot disagree.

The web server converts JSON to payloads itself, so the API needs no request of its own. Before it
calls a workflow's handler, it reads the run's type and version: another type may have a handler of
the same name, and another version different parameters. ``tests/ext/http_api`` checks the schemas
against random types, and the running API against its document with Schemathesis.
"""
