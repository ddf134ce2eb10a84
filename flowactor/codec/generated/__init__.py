"""Generates a fast reader and writer for each type. The reference codec defines the format."""
