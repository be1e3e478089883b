"""Code that several test modules share. docs/dev/TESTING.md describes the layout."""
