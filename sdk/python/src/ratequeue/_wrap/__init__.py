"""Rate limiting inside HTTP clients and provider SDKs: :func:`ratequeue.wrap` and the core of the adapters."""
