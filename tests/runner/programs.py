"""The steps that run Rust's test programs. They run without Cargo, whose lock would make them wait for builds."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

from .project import Project
from .step import Kind, Step

WITH_LIBVIRT = ("lifeboat", "lifeboat-hypervisor", "lifeboat-fuzz")
"""The packages whose tests differ with libvirt. They run in both builds, and all others in the build without."""

COMPUTE = ("protocol", "units", "recovery", "replica", "sim-net/", "sim-net:")
"""The beginnings of the names of programs and parts that have no time limits."""

PARTS = {
    "sim-net": {
        "virtual": "r#virtual::",
        "experiments": "experiments::",
    },
    "sim-net/simulator": {
        "regressions": "regressions::",
        "determinism": "every_world_runs_the_same",
    },
    "sim-net/model": {
        "tokens": "tokens_are_conserved_and_everything",
        "restarted-handover": "a_handover_survives",
        "planted-commits": "planted_commit",
        "walks": "_walks_hold_and_reach",
    },
}
"""Steps of their own, each with a filter of test names. A test belongs to the last part that it matches."""

HAVE_SLOW_TESTS = ("sim-net", "sim-net/model", "tests/scale")
"""The programs whose tests with `#[ignore]` are one more step."""


def link(project: Project, variant: str, directory: str, program: str) -> Path:
    """Where tests/lib/build-programs leaves a test program."""
    return project.target / "programs" / variant / directory / f"{program}.test"


def selections(program: str) -> Iterator[tuple[str, list[str]]]:
    """The name and the arguments of each step of a program. Together they run each test once."""
    parts = list(PARTS.get(program, {}).items())
    skips = [f"--skip={pattern}" for _, pattern in parts]
    yield program, skips
    for index, (part, pattern) in enumerate(parts):
        yield f"{program}:{part}", [pattern, *skips[index + 1 :]]
    if program in HAVE_SLOW_TESTS:
        yield f"{program}:slow", ["--ignored"]


def steps(project: Project) -> Iterator[Step]:
    for package in project.metadata["packages"]:
        directory = str(Path(package["manifest_path"]).parent.relative_to(project.root))
        for target in package["targets"]:
            # The lab's scenarios need more than their program; see the catalog.
            if not target["test"] or (directory, target["name"]) == ("tests", "lab"):
                continue
            program = "lib" if target["kind"] == ["lib"] else target["name"]
            name = package["name"].removeprefix("lifeboat-") + ("" if program == "lib" else f"/{program}")
            yield from _program(project, name, directory, link(project, "plain", directory, program), "build:tests")
            if package["name"] in WITH_LIBVIRT:
                file = link(project, "libvirt", directory, program)
                yield from _program(project, f"{name}+libvirt", directory, file, "build:libvirt-tests")


def _program(project: Project, program: str, directory: str, file: Path, build: str) -> Iterator[Step]:
    runs_daemons = directory == "tests"
    # These tests mostly wait.
    environment = {"RUST_TEST_THREADS": str((os.cpu_count() or 1) + 2)} if runs_daemons else {}
    for name, arguments in selections(program):
        yield Step(
            f"test:{name}",
            Kind.COMPUTE if name.startswith(COMPUTE) else Kind.TIMED,
            (str(project.root / "tests/lib/without-host-state"), str(file), *arguments),
            (build, project.binary_step) if runs_daemons else (build,),
            environment,
            directory,
            # A filter that no longer matches would pass.
            must_print=None if name == program else r"test result: ok\. [1-9]",
        )
