"""A program written against a released Python package works with that package and with today's."""

import subprocess
import sys

import pytest
from launcher import ROOT, clean_environment
from recorded import since

PROGRAM = """
import asyncio
import ratequeue
import ratequeue.aio as rq

limits = {"tpm": {"kind": "rate", "quota": 1000, "window_ms": 3_600_000}, "slots": {"kind": "concurrency", "quota": 1}}
with ratequeue.Client() as client:
    client.resources.put("api", {"limits": limits})
    with ratequeue.acquire("api", load=500, timeout=30, priority=3, metadata={"job": "1"}) as lease:
        assert lease.fencing_token >= 1
        if hasattr(lease, "extend"):  # not in 66656ad
            lease.extend(20)
        lease.report(100)
        with ratequeue.try_acquire("api") as second:
            assert second is None
        for options, error in [
            ({"timeout": 0.05}, ratequeue.WaitTimeout),
            ({"timeout": 0}, ratequeue.Rejected),
            ({"load": 5000}, ratequeue.LoadTooLarge),
        ]:
            try:
                with client.acquire("api", **options):
                    raise AssertionError(options)
            except error:
                pass

    @ratequeue.limited("api", load=len)
    def call(text):
        return ratequeue.current_lease().fencing_token

    assert call("12345") < call("12345")

    async def job():
        async with rq.acquire("api", load=10, timeout=30):
            await asyncio.sleep(0.01)

    async def jobs():
        await asyncio.gather(*(job() for _ in range(5)))

    asyncio.run(jobs())
    assert client.resources.get("api")["limits"]["tpm"]["quota"] == 1000
print(ratequeue.__file__)
"""

NAMES = """
import importlib.util, inspect
for module in ("ratequeue", "ratequeue.aio", "ratequeue.presets"):
    if not importlib.util.find_spec(module):  # 082aae7 has no presets
        continue
    module = importlib.import_module(module)
    for name in module.__all__:
        item = getattr(module, name)
        print(module.__name__, name)
        members = {"": item}
        if inspect.isclass(item):
            members |= {key: value for key, value in inspect.getmembers(item) if not key.startswith("_")}
        for key, member in members.items():
            print(module.__name__, name, key)
            if inspect.isfunction(member) or (member is item and name.endswith("Client")):
                for index, parameter in enumerate(inspect.signature(member).parameters.values()):
                    is_positional = parameter.kind is parameter.POSITIONAL_OR_KEYWORD
                    print(module.__name__, name, key, parameter.name, index if is_positional else "")
"""

CURRENT = ROOT / "sdk/python/src"


def python(source, package, url="http://127.0.0.1:1"):
    environment = {**clean_environment(), "PYTHONPATH": str(package), "RATEQUEUE_URL": url}
    done = subprocess.run(
        [sys.executable, "-B", "-c", source], env=environment, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def assert_program_works(package, node):
    assert python(PROGRAM, package, node.url).startswith(str(package))
    stats = node.ok("GET", "/v1/resources/api/stats")
    assert (stats["held"], stats["limits"]["tpm"]["used"]) == (0, 100 + 2 * 5 + 5 * 10)


@pytest.mark.parametrize("release", since("66656ad"), indirect=True)
def test_a_released_package_works_against_this_server(release, node):
    assert_program_works(release.directory / "python", node)


def test_the_same_program_works_with_this_package(node):
    assert_program_works(CURRENT, node)


@pytest.mark.parametrize("release", since("082aae7"), indirect=True)
def test_every_released_name_and_argument_still_exists(release):
    released = set(python(NAMES, release.directory / "python").splitlines())
    assert len(released) > 100
    # The changelog of 0.8.0 has the upgrade step for `patience`.
    kept = {fact for fact in released if "patience" not in fact.split()}
    assert sorted(kept - set(python(NAMES, CURRENT).splitlines())) == []
