"""A blocking connection to a node."""

from __future__ import annotations

import socket
import time
from typing import Callable, Optional

from .._core.effects import Send
from .._core.wire import NoResponse, Response
from . import transport
from .http1 import Endpoint, ProtocolError, ResponseReader

READ_BYTES = 64 << 10
LAST_READ = 0.001
"""Timeout of a read after the deadline. The response may have arrived while other threads or greenlets kept this one waiting."""


class SocketConnection:
    def __init__(self, endpoint: Endpoint) -> None:
        self._endpoint = endpoint
        self._socket: Optional[socket.socket] = None
        self._reader: ResponseReader
        self._is_readable: Callable[[], object]

    def handle_request(self, send: Send, sent: float) -> Response | NoResponse:
        unsent = True
        try:
            sock = self._socket
            if sock is None or self._is_readable():
                sock = self._connect(min(transport.CONNECT_TIMEOUT, send.timeout))
            unsent = False
            self._reader.expect()
            if sock.gettimeout() != (cutoff := send.cutoff()):
                sock.settimeout(cutoff)
            try:
                sock.sendall(self._endpoint.encode(send))
            except ConnectionError:
                # A peer that rejects a large request may respond and close before it has read all of it.
                if not self._is_readable():
                    raise
            try:
                self._read(sock, time.monotonic() + cutoff)
            except socket.timeout:
                if cutoff == send.timeout or send.call is None or send.call.has_met_overload:
                    raise
                sock.settimeout(rest := send.timeout - cutoff)
                self._read(sock, time.monotonic() + rest)
            if not self._reader.is_reusable:
                self.close()
            return self._reader.response(send.url, sent)
        except (OSError, ProtocolError, UnicodeError) as error:
            timed_out = isinstance(error, (socket.timeout, TimeoutError))
            return transport.failure(send, error, unsent=unsent, timed_out=timed_out)

    def close(self) -> None:
        sock, self._socket = self._socket, None
        if sock is not None:
            sock.close()

    def _connect(self, timeout: float) -> socket.socket:
        self.close()
        endpoint = self._endpoint
        context = transport.tls_context(endpoint.settings) if endpoint.is_tls else None
        began = time.monotonic()
        sock = self._socket = socket.create_connection((endpoint.host, endpoint.port), timeout)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            secure = context.wrap_socket(sock, server_hostname=endpoint.host, do_handshake_on_connect=False)
            sock = self._socket = secure
            secure.do_handshake()
        endpoint.on_connect(time.monotonic() - began)
        self._reader = ResponseReader()
        self._is_readable = transport.readability(sock.fileno())
        return sock

    def _read(self, sock: socket.socket, deadline: float) -> None:
        while True:
            try:
                data = sock.recv(READ_BYTES)
            except socket.timeout:
                sock.settimeout(LAST_READ)
                data = sock.recv(READ_BYTES)
            if self._reader.feed(data):
                return
            sock.settimeout(max(deadline - time.monotonic(), LAST_READ))
