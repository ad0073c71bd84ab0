"""Forwards IP packets between the TUN devices of mesh.py, with a delay and a loss for each direction.

Each argument is ADDRESS=DESCRIPTOR. Each line of the standard input is `SOURCE TARGET DELAY_MS LOSS_PERCENT`, and the
switch exits at the end of that input. It runs in user space because not every kernel has netem.
"""

from __future__ import annotations

import contextlib
import heapq
import os
import random
import select
import socket
import sys
import time

_READ_BYTES = 65_536
# Further packets are dropped, as by a router with a full queue.
_QUEUED_MAX = 50_000
_STDIN = 0


class Switch:
    def __init__(self, devices: dict[bytes, int]) -> None:
        self._devices = devices
        # The delay in seconds and the probability of loss, by source and target address.
        self._links: dict[tuple[bytes, bytes], tuple[float, float]] = {}
        # A heap of due time, device and packet.
        self._queue: list[tuple[float, int, bytes]] = []

    def run(self) -> None:
        partial_line = b""
        while True:
            wait_s = max(0.0, self._queue[0][0] - time.monotonic()) if self._queue else None
            for ready in select.select([_STDIN, *self._devices.values()], [], [], wait_s)[0]:
                data = os.read(ready, _READ_BYTES)
                if ready != _STDIN:
                    self._enqueue(data)
                    continue
                if not data:
                    return
                *lines, partial_line = (partial_line + data).split(b"\n")
                for line in lines:
                    self._set_link(*line.decode().split())
            while self._queue and self._queue[0][0] <= time.monotonic():
                _, device, packet = heapq.heappop(self._queue)
                os.write(device, packet)

    def _set_link(self, source: str, target: str, delay_ms: str, loss_percent: str) -> None:
        link = socket.inet_aton(source), socket.inet_aton(target)
        self._links[link] = float(delay_ms) / 1000, float(loss_percent) / 100

    def _enqueue(self, packet: bytes) -> None:
        is_ipv4, source, target = packet[0] >> 4 == 4, packet[12:16], packet[16:20]
        delay_s, loss = self._links.get((source, target), (0.0, 0.0))
        if is_ipv4 and target in self._devices and random.random() >= loss and len(self._queue) < _QUEUED_MAX:
            heapq.heappush(self._queue, (time.monotonic() + delay_s, self._devices[target], packet))


def main() -> None:
    # A real network does not slow down when the nodes' CPUs are busy.
    with contextlib.suppress(PermissionError):
        os.nice(-10)
    pairs = (argument.split("=") for argument in sys.argv[1:])
    Switch({socket.inet_aton(address): int(device) for address, device in pairs}).run()


if __name__ == "__main__":
    main()
