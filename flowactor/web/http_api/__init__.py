"""The HTTP API, which is derived from the types of an app.

``operations`` lists what it can do. ``application`` serves that list, and ``document`` describes it
in OpenAPI, so the two cannot disagree.
"""
