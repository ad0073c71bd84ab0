"""Network namespaces that are a fixed round trip apart, and reach nothing else.

Each has one TUN device, and a thread delays every packet between them. Unlike the TCP relay of
tests/testnet, this also delays the TCP handshake. Needs root.
"""

import fcntl
import os
import select
import socket
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import system

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
PACKETS_MAX = 100_000
SITES = ("eu", "us", "ap", "office")


def address(site: str) -> str:
    return f"198.18.0.{SITES.index(site) + 1}"


def namespace(site: str) -> str:
    return f"wan{os.getpid()}{site}"


def _forward(devices: dict[bytes, int], delay_s: float, stop: threading.Event) -> None:
    in_flight: deque[tuple[float, int, bytes]] = deque(maxlen=PACKETS_MAX)
    while not stop.is_set():
        timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else 0.1
        for source in select.select(devices.values(), [], [], timeout)[0]:
            packet = os.read(source, 65_536)
            if target := devices.get(packet[16:20]):  # The IPv4 destination.
                in_flight.append((time.monotonic() + delay_s, target, packet))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, target, packet = in_flight.popleft()
            os.write(target, packet)


@contextmanager
def connected(round_trip_ms: int) -> Iterator[None]:
    """Creates the namespaces of all sites, and deletes them afterwards."""
    with ExitStack() as cleanup:
        devices = {}
        for site in SITES:
            name = namespace(site)
            system.ip(f"netns add {name}")
            cleanup.callback(system.ip, f"netns delete {name}")
            with system.inside(name):
                device = os.open("/dev/net/tun", os.O_RDWR)
            cleanup.callback(os.close, device)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN_NO_PI))
            for command in (f"addr add {address(site)}/24 dev wan", "link set wan up", "link set lo up"):
                system.ip(f"-n {name} {command}")
            devices[socket.inet_aton(address(site))] = device

        stop = threading.Event()
        thread = threading.Thread(target=_forward, args=(devices, round_trip_ms / 2000, stop))
        thread.start()
        cleanup.callback(thread.join)
        cleanup.callback(stop.set)
        yield
