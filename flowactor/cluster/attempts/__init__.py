"""Executes attempts of steps, reports their outcomes, and isolates steps that crash the node."""
