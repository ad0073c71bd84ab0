#!/usr/bin/env python3
"""Checks that the paths and names quoted in the docs exist, and that the pages cited in the code do.

It examines inline code in Markdown files: paths, flags, `make` targets, `ratequeue` commands, API routes and
identifiers. Exits with 1 and lists each one that it cannot find.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SELF = Path(__file__).resolve().relative_to(ROOT).as_posix()
CLI_REFERENCE = "docs/reference/cli.md"

FENCE = re.compile(r"^ *```.*?^ *```$", re.MULTILINE | re.DOTALL)
SPAN = re.compile(r"`([^`]+)`")
WORD = re.compile(r"\w+")
FLAG = re.compile(r"(?<![\w-])--[a-z][a-z0-9-]*")
# snake_case, UPPER_CASE or CamelCase; a plain word proves nothing.
IDENTIFIER = re.compile(r"\b(?:[A-Za-z][A-Za-z0-9]*(?:_[A-Za-z0-9]+)+|(?:[A-Z][a-z0-9]+){2,})\b")
PATH = re.compile(r"[\w.*-]+(?:/[\w.*-]+)*/?")
SOURCE_SUFFIXES = (".rs", ".py", ".sh", ".ts", ".tsx", ".md")
ROUTE = re.compile(r"(GET|PUT|POST|PATCH|DELETE) (/v1/[^\s?]+)")
CITED_PAGE = re.compile(r"(?<![\w/-])(?:\.\./)*(docs/[\w/.-]+\.md)")

# Names that belong to other software, or to an earlier release.
EXTERNAL = {
    *("CrashLoopBackOff", "LoadBalancer", "OnDelete", "--previous", "--volumes"),
    *("GET /v1/models", "previous_response_id", "inference_geo", "fallback_on", "--parallel"),
    *("--library", "--schema-mappings"),
    *("PerformanceObserver", "NODE_DEBUG"),
    *("AnthropicRateLimitError", "ModelRateLimitError"),
    "remove_member",
}


class Repository:
    """Everything that a page may refer to."""

    def __init__(self) -> None:
        listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.run(listing, cwd=ROOT, check=True, capture_output=True, text=True).stdout.split("\0")
        files = sorted({name for name in names if (ROOT / name).is_file()})
        self.paths = {path.as_posix() for name in files for path in (Path(name), *Path(name).parents)}
        self.top_directories = {name.split("/")[0] for name in files if "/" in name}
        texts = {name: text for name in files if "\0" not in (text := (ROOT / name).read_text(errors="replace"))}
        self.pages = {name: text for name, text in texts.items() if name.endswith(".md")}
        self.sources = {name: text for name, text in texts.items() if name not in self.pages and name != SELF}
        code = "\n".join([*self.sources.values(), self.pages[CLI_REFERENCE]])
        self.words = set(WORD.findall(code))
        self.flags = set(FLAG.findall(code))
        self.targets = set(re.findall(r"^([a-z-]+):", texts["Makefile"], re.MULTILINE))
        self.help = dict(re.findall(r"^## ([^\n]+)\n\n```text\n(.*?)^```", self.pages[CLI_REFERENCE], re.M | re.S))
        routes = json.loads(texts["docs/openapi.json"])["paths"]
        self.routes = {(method.upper(), path) for path, methods in routes.items() for method in methods}

    def has_path(self, path: str) -> bool:
        """A path may be relative to any directory, such as the crate that the page describes."""
        path = path.rstrip("/")
        if "*" in path:
            return any(fnmatchcase(f"/{known}", f"*/{path}") for known in self.paths)
        return any(f"/{known}".endswith(f"/{path}") for known in self.paths)

    def is_path(self, word: str) -> bool:
        in_tree = "/" in word and word.split("/")[0] in self.top_directories
        return bool(PATH.fullmatch(word)) and (in_tree or word.endswith(SOURCE_SUFFIXES))

    def unknown_in_command(self, words: list[str]) -> Iterator[str]:
        """Yields the subcommand or the flags that the command does not have."""
        command, *rest = words
        while rest and "\nCommands:\n" in self.help[command] and rest[0].replace("-", "").islower():
            if rest[0].startswith("-"):
                break
            command = f"{command} {rest.pop(0)}"
            if command not in self.help:
                yield command
                return
        own = " ".join(rest).split(" -- ")[0]
        if command != "ratequeue":
            yield from (f"{command} {flag}" for flag in set(FLAG.findall(own)) - set(FLAG.findall(self.help[command])))

    def unknown_in(self, span: str) -> Iterator[str]:
        words = span.split()
        if words[0] == "ratequeue":
            yield from self.unknown_in_command(words)
        if words[0] == "make":
            yield from (f"make {word}" for word in words[1:] if word.islower() and word not in self.targets)
        if (route := ROUTE.match(span)) and route.groups() not in self.routes:
            yield route[0]
        for word in words:
            if self.is_path(word):
                if not self.has_path(word.removeprefix("./")):
                    yield word
            else:
                yield from (flag for flag in FLAG.findall(word) if flag not in self.flags)
                yield from (name for name in IDENTIFIER.findall(word) if name not in self.words)


def problems(repository: Repository) -> Iterator[str]:
    for page, text in repository.pages.items():
        spans = (" ".join(span.split()) for span in SPAN.findall(FENCE.sub("", text)))
        unknown = {name for span in spans if span for name in repository.unknown_in(span)}
        yield from (f"{page}: {name}" for name in sorted(unknown - EXTERNAL))
    for source, text in repository.sources.items():
        yield from (f"{source}: {page}" for page in sorted(set(CITED_PAGE.findall(text)) - repository.paths))


def main() -> int:
    found = list(problems(Repository()))
    for problem in found:
        print(f"names: {problem} does not exist")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
