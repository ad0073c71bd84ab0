"""The API key and the trusted certificates. Their files are read again when they are replaced."""

from __future__ import annotations

import os
import re
import ssl
from typing import Any, Optional

from ..errors import ConfigurationError
from .environment import BOM, read_text
from .log import log, warn_once

_API_KEY = re.compile(r"[!-~]+\Z")
KEY_FILE_MAX = 16 << 10
CA_FILE_MAX = 4 << 20


class ApiKey:
    """An API key, given literally or as ``@path``."""

    def __init__(self, source: Optional[str]) -> None:
        source = source.replace(BOM, "").strip() if isinstance(source, str) else source
        self._path = os.path.abspath(source[1:]) if isinstance(source, str) and source.startswith("@") else None
        self.value = None if source is None else _checked(source if self._path is None else _read(self._path))

    def __reduce__(self) -> tuple[Any, ...]:
        # A key from a file is pickled as its path, so the secret stays out of the pickle.
        return ApiKey, (self.value if self._path is None else f"@{self._path}",)

    def replaced(self, rejected: Optional[str]) -> bool:
        """Reads the file again after the server rejected a key. Returns True if there is now a different key."""
        if self._path is not None:
            try:
                self.value = _checked(_read(self._path))
            except ConfigurationError as error:
                log.debug("keeping the previous API key: %s", error)
        return self.value != rejected


def _checked(key: object) -> str:
    if not isinstance(key, str) or not _API_KEY.match(key.strip()):
        raise ConfigurationError("api_key: expected visible ASCII characters without spaces")
    return key.strip()


def _read(path: str) -> str:
    try:
        text = read_text(path, KEY_FILE_MAX)
    except (OSError, ValueError) as error:
        raise ConfigurationError(f"api_key: {path} cannot be read: {error}") from None
    if not text.strip():
        raise ConfigurationError(f"api_key: the file {path} is empty")
    return text


def _certificates(text: str) -> str:
    """Returns the text of a PEM file as OpenSSL reads it: ASCII without indentation."""
    pem = "".join(f"{line.strip()}\n" for line in text.splitlines() if line.isascii())
    # With an empty string, the context would trust the system's certificates.
    if "-----BEGIN " not in pem:
        raise ValueError("it contains no PEM certificate")
    return pem


class Trust:
    """The source of the SSL context: a CA file, or a ``verify`` value as in httpx.

    Loading certificates is slow, so the context is created on first use and shared by all connections.
    """

    def __init__(self, ca: Any, verify: Any) -> None:
        try:
            self._ca = None if ca is None else os.path.abspath(ca)
        except TypeError:
            raise ConfigurationError(f"ca is {ca!r}: expected the path of a PEM file") from None
        self._verify = verify
        self._cached: Optional[tuple[object, Optional[tuple[int, ...]], ssl.SSLContext]] = None

    def __reduce__(self) -> tuple[Any, ...]:
        if isinstance(self._verify, ssl.SSLContext):
            raise TypeError("a client with an SSLContext as verify cannot be pickled: pass ca instead")
        return Trust, (self._ca, self._verify)

    @property
    def loaded(self) -> bool:
        return self._cached is not None

    def context(self) -> ssl.SSLContext:
        """Returns the context for a new connection, with the current content of the CA file."""
        if isinstance(self._verify, ssl.SSLContext):
            return self._verify
        version = self._file_version()
        # gevent replaces ssl.SSLContext, and a context from before that cannot wrap its sockets.
        cached = self._cached if self._cached is not None and self._cached[0] is ssl.SSLContext else None
        if cached is not None and cached[1] == version:
            return cached[2]

        try:
            context = self._load()
        except ConfigurationError as error:
            if cached is None:
                raise
            warn_once(("ca", self._ca, version), "keeping the previous CA certificates: %s", error)
            context = cached[2]
        self._cached = (ssl.SSLContext, version, context)
        return context

    def _load(self) -> ssl.SSLContext:
        try:
            if self._ca is not None:
                return ssl.create_default_context(cadata=_certificates(read_text(self._ca, CA_FILE_MAX)))
            import httpx

            # httpx honors SSL_CERT_FILE.
            return httpx.create_ssl_context(verify=self._verify, trust_env=self._verify is not False)
        except (OSError, ValueError) as error:
            raise ConfigurationError(f"ca: {self._file()} cannot be read as PEM certificates: {error}") from None

    def _file(self) -> Optional[str]:
        if self._verify is False:
            return None
        return self._ca or (self._verify if isinstance(self._verify, str) else os.environ.get("SSL_CERT_FILE"))

    def _file_version(self) -> Optional[tuple[int, ...]]:
        path = self._file()
        try:
            stat = os.stat(path) if path else None
        except (OSError, ValueError):
            return None
        return stat and (stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns)
