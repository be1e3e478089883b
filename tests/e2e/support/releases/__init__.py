"""The stored fixtures of all releases, the binary of the previous one, and the program that records its fixtures."""
