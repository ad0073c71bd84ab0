#!/usr/bin/env python3
"""Calls nodes of a program in all usual ways, a moment each, for its compiler to see what is done often: usual.py --binary FILE"""

import argparse
import pathlib

import clusters
import peers
import servers
import systems

LOAD = ("--connections", 32, "--time", "2s")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=pathlib.Path, required=True)
    binary = parser.parse_args().binary.resolve()

    # What is seldom seen here is compiled for size, and every cluster beyond loopback is protected.
    for is_protected in (False, True):
        with clusters.cluster(binary, is_protected=is_protected) as cluster:
            for call in ("acquire", "release", "wait", "batch"):
                servers.load(binary, "--call", call, *LOAD, *cluster.leader_flags())

    # The bundled clients send idempotency keys, and most resources have rate limits.
    for grants in ("committed", "fast"):
        with systems.ratequeue(binary, grants) as server:
            for call in ("acquire", "release"):
                servers.load(binary, "--call", call, *LOAD, "--idempotency-keys", "--url", server.url, "--resource", "bench")

    # What others are compared with is to be as fast as it can.
    with peers.null(binary) as null:
        servers.load(binary, "--call", "null", *LOAD, "--url", null.url)


if __name__ == "__main__":
    main()
