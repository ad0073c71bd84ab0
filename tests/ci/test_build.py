"""The compiler wrapper, the link that `make run` starts, and `make help`."""

import json
import re
import shutil

import pytest
from test_stages import ROOT, run

MANIFEST = """
[package]
name = "ratequeue"
version = "0.0.0"
edition = "2024"

[workspace]

[profile.dev]
opt-level = 1
"""


@pytest.fixture
def package(tmp_path):
    """A tiny package that is built with this repository's scripts and Cargo settings."""
    for name in (".cargo/config.toml", "rust-toolchain.toml", "scripts/rustc.sh", "scripts/build.sh"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    files = {"Cargo.toml": MANIFEST, "src/main.rs": 'fn main() { println!("first"); }'}
    for name, text in (files | {"tests/short.rs": "", "tests/model.rs": ""}).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    assert run("cargo", "generate-lockfile", "--offline", cwd=tmp_path).returncode == 0
    return tmp_path


def levels(package, *flags):
    """Builds the tests, and returns the optimization level that the compiler got last for each binary."""
    compiler = package / "compiler"
    compiler.write_text(f'#!/bin/sh\necho "$*" >>"{package}/calls"\nexec rustc "$@"\n')
    compiler.chmod(0o755)
    built = run("cargo", "test", "--no-run", *flags, cwd=package, RUSTC=compiler, CARGO_TARGET_DIR="target")
    assert built.returncode == 0, built.stderr
    calls = [call for call in (package / "calls").read_text().splitlines() if "opt-level" in call]
    return {(call.split()[1], " --test " in call): re.findall(r"opt-level=(\d)", call)[-1] for call in calls}


def test_only_short_tests_are_compiled_without_optimization(package):
    expected = {("ratequeue", False): "1", ("ratequeue", True): "0", ("short", True): "0", ("model", True): "1"}
    assert levels(package) == expected


def test_a_release_build_optimizes_its_tests(package):
    assert set(levels(package, "--release").values()) == {"3"}


def test_the_wrapper_reports_the_version_of_the_compiler():
    """sccache asks for it, and stops the build without it."""
    assert run("scripts/rustc.sh", "-vV").stdout == run("rustc", "-vV").stdout != ""


def test_the_quick_path_has_the_latest_build_after_either_command(package):
    commands = [["scripts/build.sh"], ["cargo", "build", "--profile", "quick"], ["scripts/build.sh"]]
    with (package / "Cargo.toml").open("a") as manifest:
        manifest.write('[profile.quick]\ninherits = "release"\n')
    for number, command in enumerate(commands):
        (package / "src/main.rs").write_text(f'fn main() {{ println!("{number}"); }}')
        built = run(*command, cwd=package, CARGO_TARGET_DIR="target")
        assert built.returncode == 0, built.stderr
        assert run(package / "target/quick/ratequeue").stdout == f"{number}\n"


def test_the_tests_reuse_every_library_of_the_server():
    """Fails if a profile or a feature makes the two commands compile different libraries."""

    def libraries(*command):
        built = run("cargo", *command, "--locked", "--message-format", "json")
        assert built.returncode == 0, built.stderr
        units = [json.loads(line) for line in built.stdout.splitlines()]
        # The name of the metadata has the unit's hash. That of the library loses it when it is copied out of deps/.
        return {file for unit in units for file in unit.get("filenames", []) if file.endswith(".rmeta")}

    server = libraries("build")
    assert len(server) > 100
    assert server - libraries("test", "--workspace", "--no-run", "--test", "server") == set()


def listed_by(target):
    return set(re.findall(r"^  ([a-z-]+) +\S", run("make", target).stdout, re.M))


def test_help_lists_a_dozen_targets_and_leads_to_the_rest():
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.M))
    assert len(listed_by("help")) == 12
    assert {"run", "test", "help-all"} < listed_by("help")
    assert targets - listed_by("help-all") == {"nightly-targets"}
