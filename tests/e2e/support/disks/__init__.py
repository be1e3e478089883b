"""Disks that tests attach, encrypt, break and replace."""
