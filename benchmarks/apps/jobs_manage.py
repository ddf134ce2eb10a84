"""The ``manage.py`` of jobs_site.py. The processes of tasks import it too."""

from django.core.management import execute_from_command_line

from apps import jobs_site  # noqa: F401  # it configures Django

if __name__ == "__main__":
    execute_from_command_line()
