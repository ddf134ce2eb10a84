"""Runs a node inside a program, as a web server does."""

import signal
import sys

import django
from django.conf import settings

import flowactor as fa

if __name__ == "__main__":
    django.setup()
    from flowactor.ext.django import make_app

    config = fa.NodeConfig(data="data", listen=settings.FLOWACTOR["connect"], bootstrap=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with fa.sync.Node(make_app(), config):
        signal.pause()
