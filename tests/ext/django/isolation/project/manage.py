"""The commands of the site that ``test_pairs`` runs."""

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line()
