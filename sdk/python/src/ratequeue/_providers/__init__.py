"""Provider behavior, without I/O: interprets ``providers.json``, a copy of the file in ``sdk/conformance``."""
