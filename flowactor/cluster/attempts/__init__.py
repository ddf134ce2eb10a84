"""Executes attempts of steps, reports their outcomes, and isolates steps that crash the node.

User code can kill the whole process. The runs whose code was executing then are *suspects*. If the
crashes continue, the suspects execute one at a time, each in its *isolation trial*. If the process
dies while trials overlap, there is a *retrial*: the suspect that began last gets a higher retrial
number, and goes first next time.
"""
