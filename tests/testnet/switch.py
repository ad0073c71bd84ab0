"""Forwards IP packets between the TUN devices of network namespaces, with a delay and a loss for each direction.

It runs in user space because not every kernel has netem.
"""

from __future__ import annotations

import contextlib
import fcntl
import heapq
import os
import random
import select
import socket
import struct
import time

import system

_READ_BYTES = 65_536
# Further packets are dropped, as by a router with a full queue.
_QUEUED_MAX = 50_000
# From linux/if_tun.h.
_TUNSETIFF = 0x400454CA
_IFF_TUN_NO_PI = 0x1001


def open_device(namespace: str, *addresses: str) -> int:
    """Creates the TUN device `peer` in a namespace, and returns its descriptor."""
    with system.inside(namespace):
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"peer", _IFF_TUN_NO_PI))
    for address in addresses:
        system.ip(f"-n {namespace} addr add {address}/16 dev peer")
    system.ip(f"-n {namespace} link set peer up")
    return device


class Switch:
    def __init__(self, devices: dict[str, int]) -> None:
        # A real network does not slow down when the nodes' CPUs are busy.
        with contextlib.suppress(PermissionError):
            os.nice(-10)
        self._devices = {socket.inet_aton(address): device for address, device in devices.items()}
        # The delay in seconds and the probability of loss, by source and target address.
        self._links: dict[tuple[bytes, bytes], tuple[float, float]] = {}
        # A heap of due time, device and packet.
        self._queue: list[tuple[float, int, bytes]] = []

    def forward_until(self, *descriptors: int) -> int:
        """Forwards packets until one of the descriptors is readable, and returns that descriptor."""
        watched = [*descriptors, *set(self._devices.values())]
        while True:
            wait_s = max(0.0, self._queue[0][0] - time.monotonic()) if self._queue else None
            for ready in select.select(watched, [], [], wait_s)[0]:
                if ready in descriptors:
                    return ready
                self._enqueue(os.read(ready, _READ_BYTES))
            while self._queue and self._queue[0][0] <= time.monotonic():
                _, device, packet = heapq.heappop(self._queue)
                os.write(device, packet)

    def set_link(self, source: str, target: str, delay_ms: float, loss_percent: float) -> None:
        link = socket.inet_aton(source), socket.inet_aton(target)
        self._links[link] = delay_ms / 1000, loss_percent / 100

    def _enqueue(self, packet: bytes) -> None:
        is_ipv4, source, target = packet[0] >> 4 == 4, packet[12:16], packet[16:20]
        delay_s, loss = self._links.get((source, target), (0.0, 0.0))
        if is_ipv4 and target in self._devices and random.random() >= loss and len(self._queue) < _QUEUED_MAX:
            heapq.heappush(self._queue, (time.monotonic() + delay_s, self._devices[target], packet))
