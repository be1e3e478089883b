"""Loads that run on a mount or a gateway, with the checks of their results."""
