# Generated from _async/__init__.py by generate_sync.py. Do not edit.
"""The client's public classes. ``generate_sync.py`` generates the blocking version from the asyncio one."""
