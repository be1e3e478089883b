"""The stored fixtures and the binaries of earlier releases, and the programs that make the fixtures."""
