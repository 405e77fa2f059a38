"""The checkout that is tested."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Project:
    root: Path
    target: Path
    metadata: dict[str, Any]
    """The output of `cargo metadata`."""
    has_libvirt: bool
    """False for `--quick`, which installs nothing and runs the binary without libvirt."""

    @staticmethod
    def read(root: Path, has_libvirt: bool) -> Project:
        command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version", "1"]
        metadata = json.loads(subprocess.run(command, cwd=root, check=True, stdout=subprocess.PIPE).stdout)
        return Project(root, Path(metadata["target_directory"]).resolve(), metadata, has_libvirt)

    @property
    def binary_step(self) -> str:
        """The step that builds the binary under test."""
        return "build:libvirt" if self.has_libvirt else "build:demo"

    def environment(self) -> dict[str, str]:
        """What all steps get."""
        environment = {"RUSTC_WRAPPER": str(self.root / "tests/lib/rustc-wrapper"), **os.environ}
        environment["LB"] = str(self.target / ("release" if self.has_libvirt else "readme/release") / "lifeboat")
        if not self.has_libvirt:
            # Skips the tests that need Network UPS Tools or promtool where those are missing.
            environment["LIFEBOAT_TEST_QUICK"] = "1"
        return environment

    def revision(self) -> str | None:
        """The commit, unless anything outside the schedule's records differs from it."""
        changes = self._git("status", "--porcelain", "--", ".", ":!tests/schedule")
        return self._git("rev-parse", "--short=8", "HEAD") if changes == "" else None

    def commits_since(self, revision: str) -> int | None:
        count = self._git("rev-list", "--count", "--end-of-options", f"{revision}..HEAD")
        return None if count is None else int(count)

    def _git(self, *arguments: str) -> str | None:
        """None outside a git checkout."""
        try:
            done = subprocess.run(["git", *arguments], cwd=self.root, capture_output=True, text=True, check=False)
        except FileNotFoundError:
            return None
        return None if done.returncode else done.stdout.strip()
