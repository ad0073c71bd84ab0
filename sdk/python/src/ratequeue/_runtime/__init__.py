"""Runners that execute flows on threads or on asyncio, with their connections and timers."""
