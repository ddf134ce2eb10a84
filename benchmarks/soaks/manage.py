"""The ``manage.py`` of ``django_site``. A step's process imports the main module under another
name, so that must not be the module that configures Django.
"""

from django.core.management import execute_from_command_line

from soaks import django_site  # noqa: F401  # it configures Django

if __name__ == "__main__":
    execute_from_command_line()
