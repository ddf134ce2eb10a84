"""The package in which Django looks for an app's management commands."""
