"""The copy of the repository that the mutants are applied to."""

import runpy
import shutil
import subprocess

from test_stages import ROOT


def test_the_copy_follows_a_directory_that_moved(tmp_path, monkeypatch):
    def commit():
        git = ["git", "-C", tmp_path, "-c", "user.name=test", "-c", "user.email=test@example.com"]
        for command in (["init"], ["add", "crates"], ["commit", "--no-gpg-sign", "--no-verify", "-m", "test"]):
            subprocess.run([*git, *command], check=True, capture_output=True)

    for directory in ("scripts/chaos", "crates/old"):
        (tmp_path / directory).mkdir(parents=True)
    monkeypatch.setenv("RATEQUEUE_MUTANTS_DIR", str(tmp_path / "work"))
    tool = runpy.run_path(shutil.copy(ROOT / "scripts/chaos/mutants", tmp_path / "scripts/chaos"))
    (tmp_path / "crates/old/lib.rs").touch()
    commit()
    tool["restore_tree"]()

    (tmp_path / "crates/old").rename(tmp_path / "crates/new")
    commit()
    tool["restore_tree"]()

    assert list(tool["TREE"].rglob("*.rs")) == [tool["TREE"] / "crates/new/lib.rs"]
