"""The commands that flowactor adds to ``manage.py``."""
