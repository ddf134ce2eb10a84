"""Only a web server imports this."""

from notes import audit_groups

audit_groups("middleware")


def audit(get_response):
    return get_response
