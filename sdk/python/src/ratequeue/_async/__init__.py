"""The client's public classes. ``generate_sync.py`` generates the blocking version from the asyncio one."""
