"""Client logic without I/O: wire formats, settings, the retry policy and the flows built on it."""
