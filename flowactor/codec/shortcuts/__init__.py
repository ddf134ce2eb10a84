"""Faster ways for ordinary values: code for each type, and copies. The reference codec defines the
format.
"""
