"""Enqueues the tasks of ``portable`` from Flask."""

import portable
from flask import Flask, request

import flowactor as fa

web = Flask(__name__)
if portable.CHOICES.get("embeds"):
    listen = portable.CHOICES["connect"]
    config = fa.NodeConfig(data="data", listen=listen, bootstrap=True, shared=True)
    node = fa.sync.Node(portable.app, config)


@web.post("/<name>")
def enqueue(name):
    args, kwargs = request.json
    return [getattr(portable, name).enqueue(*args, **kwargs).id]
