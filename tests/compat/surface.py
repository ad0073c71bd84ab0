"""The public surface of a binary as sets of facts, so that two versions can be compared."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from launcher import run

Json = dict[str, Any]


def cli(binary: Path, *command: str) -> Iterator[str]:
    """Every subcommand, flag, environment variable, default and exit code that `--help` lists."""
    text = run(binary, *command, "--help").stdout
    name = " ".join(("ratequeue", *command))
    yield name
    for short, long, description in re.findall(
        r"^ {2,6}(?:(-\w), )?(--[\w-]+)(.*?)(?=^ {2,6}-|^\S|\Z)", text, re.M | re.S
    ):
        yield from (f"{name} {flag}" for flag in (short, long) if flag)
        for kind, value in re.findall(r"\[(env|default):\s+([^\s=,\]]+)", description):
            yield f"{name} {long} {kind} {value}"
    for code in re.findall(r"^  (\d+) ", text.partition("Exit codes")[2], re.M):
        yield f"{name} exits {code}"
    commands = re.search(r"^Commands:\n(.*?)\n\n", text, re.M | re.S)
    for child in re.findall(r"^  ([a-z][\w-]*)", commands[1] if commands else "", re.M):
        if child != "help":
            yield from cli(binary, *command, child)


def metrics(exposition: str) -> Iterator[str]:
    """The type and the label names of every metric in a scrape."""
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", exposition, re.M):
        yield f"{name} is a {kind}"
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", exposition, re.M):
        yield f"{name} has labels {sorted(re.findall(r'([a-z_]+)=', labels))}"


def documented_metrics(page: str) -> set[str]:
    """The metrics in the generated table, which includes those that only a cluster exports."""
    return set(re.findall(r"^\| `(\w+)`", page, re.M))


def api(document: Json) -> Iterator[str]:
    """Every route, parameter, status, header, field, type and enum value of an OpenAPI document."""
    for name, operation in _operations(document):
        yield name
        for parameter in operation.get("parameters", []):
            parameter = _resolve(document, parameter)
            yield f"{name} {parameter['in']} {parameter['name']}"
        yield from _fields(document, _body(operation.get("requestBody", {})), f"{name} request")
        for status, response in operation["responses"].items():
            response = _resolve(document, response)
            yield f"{name} {status}"
            yield from (f"{name} {status} header {header.lower()}" for header in response.get("headers", {}))
            yield from _fields(document, _body(response), f"{name} {status} body")


def required_inputs(document: Json) -> dict[str, set[str]]:
    """The parameters and top-level body fields that each operation requires."""
    required = {}
    for name, operation in _operations(document):
        parameters = (_resolve(document, parameter) for parameter in operation.get("parameters", []))
        body = _resolve(document, _body(operation.get("requestBody", {})))
        required[name] = {each["name"] for each in parameters if each.get("required")} | set(body.get("required", []))
    return required


def _operations(document: Json) -> Iterator[tuple[str, Json]]:
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            yield f"{method.upper()} {path}", operation


def _body(holder: Json) -> Json:
    return next((media.get("schema", {}) for media in holder.get("content", {}).values()), {})


def _resolve(document: Json, item: Json) -> Json:
    while "$ref" in item:
        _, _, section, name = item["$ref"].split("/")
        item = document["components"][section][name]
    return item


def _fields(document: Json, schema: Any, path: str) -> Iterator[str]:
    if not isinstance(schema, dict):
        return
    schema = _resolve(document, schema)
    types = schema.get("type", [])
    yield from (f"{path} is {kind}" for kind in ([types] if isinstance(types, str) else types) if kind != "null")
    yield from (f"{path} = {value}" for value in schema.get("enum", []))
    for alternative in (*schema.get("oneOf", []), *schema.get("anyOf", []), *schema.get("allOf", [])):
        yield from _fields(document, alternative, path)
    for name, field in schema.get("properties", {}).items():
        yield from _fields(document, field, f"{path}.{name}")
    yield from _fields(document, schema.get("items"), f"{path}[]")
    yield from _fields(document, schema.get("additionalProperties"), f"{path}.*")
