"""Ids as lanes and as parts of resource names: ``sdk/conformance/names.json``, and a real node."""

import enum
import json
import uuid
from contextlib import nullcontext
from pathlib import Path

import httpx
import pytest
from test_wrap import CHAT, PATH

import ratequeue
from ratequeue._core import wire

CASES = json.loads((Path(__file__).parents[2] / "conformance" / "names.json").read_text())
UUID = "123e4567-e89b-12d3-a456-426614174000"


def raises_unless(valid):
    return nullcontext() if valid else pytest.raises(ratequeue.ConfigurationError, match="invalid")


@pytest.mark.parametrize("case", CASES["ids"], ids=str)
def test_encoding(case):
    for encode in (ratequeue.name_part, wire.check_lane):
        with raises_unless(case["name"]):
            assert wire.check_name(encode(case["id"])) == case["name"]


@pytest.mark.parametrize("case", CASES["lanes"], ids=str)
def test_the_length_of_a_lane(case):
    with raises_unless(case["valid"]):
        wire.check_lane(case["text"] * case["times"])


@pytest.mark.parametrize("case", CASES["resources"], ids=str)
def test_resource_names(case):
    with raises_unless(case["valid"]):
        wire.check_name(case["name"])


def test_uuids_and_enums_are_their_values():
    text, number = enum.Enum("Text", {"A": "a b"}, type=str), enum.IntEnum("Number", {"A": 7})
    ids = [uuid.UUID(UUID.upper()), text.A, number.A, 2**64]
    assert list(map(ratequeue.name_part, ids)) == [UUID, "a%20b", "7", "18446744073709551616"]


def test_integers_and_uuids_are_lanes(setup):
    s = setup()
    with s.client.acquire(s.name, {}, lane=0) as lease:
        assert lease.lane == "0"
    with s.wrap(httpx.Client(), lane=lambda _: 42) as http:
        http.post(s.url + PATH, json=CHAT)
        with ratequeue.options(lane=uuid.UUID(UUID)):
            http.post(s.url + PATH, json=CHAT)
    assert set(s.stats()["lanes"]) - {"default"} == {"0", "42", UUID}
