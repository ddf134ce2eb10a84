"""The template engine imports this."""

from django import template
from notes import audit_groups

audit_groups("tags")
register = template.Library()
