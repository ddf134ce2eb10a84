"""Offers attempts of steps to the workers that are connected to this node."""
