"""Debian machines with systemd as process 1, for the tests in tests/e2e/systemd."""
