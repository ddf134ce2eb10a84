"""Tasks for refunds. A process imports this module only when it gets one of them."""

from money import third

from flowactor.ext.django.framework import task


@task
def share_here():
    return third()


@task
def share_in_a_process():
    return third()


@task
def share_on_a_worker():
    return third()
