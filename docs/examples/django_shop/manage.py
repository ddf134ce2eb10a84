"""A Django shop. In this folder, run::

python manage.py migrate
python manage.py createsuperuser
python manage.py flowactor dev
python manage.py runserver  # in another terminal
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "store.settings")
    execute_from_command_line(sys.argv)
