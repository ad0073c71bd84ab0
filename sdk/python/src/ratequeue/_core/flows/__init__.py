"""The flows of a client (see :mod:`..effects`), as functions of its shared state, the :class:`..state.Core`.

Each module imports only those before it: ``grants``, ``resources``, ``releasing``, ``abandoning``, ``waiting``, ``fallback``,
``acquiring``.
"""
