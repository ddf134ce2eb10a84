"""Starts and stops the node in each gunicorn worker."""


def post_worker_init(_worker: object) -> None:
    from flask_shared import node  # only workers import the application

    node.start()


def worker_exit(_server: object, _worker: object) -> None:
    from flask_shared import node

    node.stop()
