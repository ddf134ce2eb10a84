"""The Django app of the tests."""
