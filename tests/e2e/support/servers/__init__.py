"""The servers that Holdfast connects to, on loopback."""
