"""Every step that exists. When each one runs is in tests/schedule/steps."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from dataclasses import replace

from . import programs
from .project import Project
from .schedule import Invalid
from .step import Kind, Step

PREVIOUS_RELEASE = "552b6ca3"
DOCUMENTED = "--features lifeboat/libvirt,lifeboat-hypervisor/libvirt"
LAB_PARTS = 4
CASE_PARTS = {"power-cut-sweep": "KINDS", "random-lives": "SEED", "random-moves": "SEED", "platform-journey": "PAIRS"}
"""The cases that take too long for one step. Each word of this variable's default is a step of its own."""
CARGO = "--locked --release --package lifeboat-features"
WITH_LIBVIRT = "--features lifeboat-features/libvirt"


def steps(project: Project) -> list[Step]:
    """Builds start in this order."""
    return [*_builds(project), *_checks(project), *programs.steps(project), *_lab(project), *_cases(project)]


def _step(name: str, kind: Kind, command: str, *needs: str, lock: str | None = None, **environment: str) -> Step:
    return Step(name, kind, tuple(shlex.split(command)), needs, environment, lock=lock)


def _builds(project: Project) -> Iterator[Step]:
    # The installation may replace the C compiler and its headers, so no build runs beside it.
    installed = ["install"] if project.has_libvirt else []

    def build(name: str, command: str, *needs: str, **environment: str) -> Step:
        return _step(name, Kind.BUILD, command, *installed, *needs, lock=None, **environment)

    variants = " ".join(f"--package {package}" for package in programs.WITH_LIBVIRT)
    yield _step("install", Kind.TIMED, "tests/lab/install")
    yield build("build:demo", "tests/readme --build-demo")
    yield build("build:libvirt", "cargo build --locked --release --features libvirt")
    yield build("build:tests", f"tests/lib/build-programs plain {CARGO} --workspace")
    yield build(
        "build:libvirt-tests", f"tests/lib/build-programs libvirt {CARGO} {WITH_LIBVIRT} {variants}", "build:libvirt"
    )
    yield build("build:readme", "tests/readme --build", "build:libvirt", "build:tests")
    yield build("build:previous-release", f"tests/compat/build-release {PREVIOUS_RELEASE}", "build:libvirt")
    yield build(
        "build:injected-bugs",
        f"cargo build {CARGO} --package lifeboat-sim-net --features lifeboat-sim-net/planted --bin lifeboat-sim",
        CARGO_BUILD_BUILD_DIR=str(project.target),
        CARGO_TARGET_DIR=str(project.target / "planted"),
    )
    yield build("lint:rust", "tests/lint-rust")
    yield build("lint:rustdoc", f"cargo doc {CARGO} --workspace --no-deps {DOCUMENTED}", RUSTDOCFLAGS="-D warnings")
    yield build("build:shared-features", "tests/features/check")
    yield build("build:save-cache", "tests/dependency-cache save", "build:libvirt-tests", "lint:rust")
    yield build(
        "sim:constants",
        f"cargo test {CARGO} --package lifeboat-sim-net --features lifeboat-sim-net/tuning --lib sensitivity::",
    )


def _checks(project: Project) -> Iterator[Step]:
    binary = project.binary_step
    installed = ["install"] if project.has_libvirt else []
    simulator = shlex.quote(str(project.target / "readme/release/lifeboat-sim"))
    with_bugs = shlex.quote(str(project.target / "planted/release/lifeboat-sim"))
    yield _step("format", Kind.COMPUTE, "cargo fmt --all -- --check")
    yield _step("schedule", Kind.COMPUTE, "tests/run --check")
    yield _step("runner", Kind.TIMED, "python3 -B -m unittest discover --start-directory tests/runner -t tests")
    yield _step("lint:scripts", Kind.COMPUTE, "tests/lint-scripts", "install")
    yield _step("specification", Kind.COMPUTE, "protocol/spec/check", "install")
    yield _step("sim:fixed-seeds", Kind.COMPUTE, f"{simulator} verify tests/seeds.toml", "build:tests")
    yield _step("sim:injected-bugs", Kind.COMPUTE, f"{with_bugs} planted --seeds 300", "build:injected-bugs")
    yield _step("demo", Kind.TIMED, "tests/readme --run-demo", "build:demo")
    yield _step("manual", Kind.TIMED, "tests/docs", binary, *installed)
    yield _step("released:interfaces", Kind.TIMED, "tests/compat/check", binary)
    yield _step("browser", Kind.TIMED, "tests/browser/run", "build:libvirt", lock="browser")
    yield _step("package:contents", Kind.COMPUTE, "node/packaging/test", "build:libvirt")
    yield _step("package:upgrade", Kind.TIMED, "node/packaging/test-upgrade", "build:libvirt")


def _lab(project: Project) -> Iterator[Step]:
    def scenarios(name: str, options: str) -> Step:
        return _step(
            f"lab:{name}",
            Kind.TIMED,
            f"tests/lab/test {options}",
            "build:libvirt",
            "build:tests",
            lock="scenarios",
            LAB_TESTS=str(programs.link(project, "plain", "tests", "lab")),
        )

    for part in range(1, LAB_PARTS + 1):
        yield scenarios(f"scenarios-{part}", f"--part={part}/{LAB_PARTS}")
    yield scenarios("all-guests", "--full")
    driver = str(programs.link(project, "libvirt", "node/hypervisor", "lib"))
    yield _step("lab:driver", Kind.TIMED, "tests/lab/driver-test", "build:libvirt-tests", DRIVER_TESTS=driver)
    yield _step("lab:old-libvirt", Kind.TIMED, "tests/lab/old-libvirt", "build:libvirt")
    yield _step("stock:evacuation", Kind.TIMED, "tests/stock/test", "build:libvirt", lock="stock")
    for name in ["power-cut", "nfs", "failover", "life", "switch-off", "selinux"]:
        yield _step(f"stock:{name}", Kind.TIMED, f"tests/stock/test --{name}", "build:libvirt", lock="stock")


def _cases(project: Project) -> Iterator[Step]:
    for file in sorted((project.root / "tests/storage/cases").glob("*.sh")):
        text = file.read_text()
        command, needs = f"tests/storage/run {file.stem}", ["build:libvirt"]
        if "/releases.sh" in text:
            command = f"bash -ec 'OLD=$(tests/compat/build-release {PREVIOUS_RELEASE}) {command}'"
            needs.append("build:previous-release")
        lock = "browser" if "browser/run" in text else None
        step = _step(f"case:{file.stem}", Kind.TIMED, command, *needs, lock=lock, SYNCS="all")
        yield from _parts(project, step, text, CASE_PARTS[file.stem]) if file.stem in CASE_PARTS else [step]


def _parts(project: Project, case: Step, text: str, variable: str) -> Iterator[Step]:
    default = re.search(rf"\$\{{{variable}:-([\w ]+)\}}", text)
    if not default:
        raise Invalid(f"{case.name} has no default for {variable}; correct CASE_PARTS in tests/runner/catalog.py")
    for value in default[1].split():
        settings = {variable: value, "LOGS": str(project.target / "storage" / value)}
        yield replace(case, name=f"{case.name}:{value}", environment={**case.environment, **settings})
