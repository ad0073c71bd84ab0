"""Decompression of request bodies, so that their model and prompt can be read."""

from __future__ import annotations

import importlib
import io
import zlib
from typing import Optional

DECODED_MAX = 64 << 20
_ZSTD_MODULES = ("compression.zstd", "backports.zstd", "zstandard")


def decompress(body: bytes, encoding: str) -> Optional[bytes]:
    """Returns None for an unknown encoding, a corrupt body, or a result above ``DECODED_MAX``."""
    try:
        if encoding in ("gzip", "x-gzip", "deflate"):
            decoded = zlib.decompressobj(zlib.MAX_WBITS | 32).decompress(body, DECODED_MAX + 1)
        else:
            decoded = _zstd(body) if encoding == "zstd" else b""
    except Exception:  # Each library has its own errors. The provider reports a corrupt body.
        return None
    return decoded if 0 < len(decoded) <= DECODED_MAX else None


def _zstd(body: bytes) -> bytes:
    """Uses whichever library is present. A program that compresses with zstd has one."""
    for name in _ZSTD_MODULES:
        try:
            module = importlib.import_module(name)
        except ImportError:
            continue
        with module.open(io.BytesIO(body), "rb") as file:
            return bytes(file.read(DECODED_MAX + 1))
    return b""
