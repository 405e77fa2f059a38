"""Runs one step, and measures its processor time."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import time
from dataclasses import dataclass
from enum import Enum
from pathlib import Path

from .step import Kind, Step

NICENESS = {Kind.TIMED: 0, Kind.BUILD: 10, Kind.COMPUTE: 19}


class Verdict(Enum):
    PASSED = "passed"
    SKIPPED = "skipped"
    FAILED = "FAILED"


@dataclass(frozen=True)
class Result:
    step: Step
    verdict: Verdict
    began: float
    """On the monotonic clock."""
    elapsed_s: float
    processor_s: float
    log: Path


class Process:
    """A running step, in a session of its own.

    Its processor time comes from a control group, which includes the lab's killed hosts. A user who may not create
    one gets the time of the processes that were waited for.
    """

    def __init__(self, step: Step, root: Path, environment: dict[str, str], logs: Path) -> None:
        self._step = step
        self._log = logs / (re.sub(r"[^\w+-]", "_", step.name) + ".log")
        self._group = _new_control_group(f"lifeboat-tests-{os.getpid()}-{self._log.stem}")
        self._began = time.monotonic()
        with self._log.open("wb") as log:
            self._child = subprocess.Popen(
                # A missing program is then an ordinary failure, and a run under nohup is like any other.
                ["env", "--default-signal", "--", *step.command],
                cwd=root / step.directory,
                env=environment | step.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=self._enter,
            )

    def _enter(self) -> None:
        if self._group:
            (self._group / "cgroup.procs").write_text("0")
        if niceness := NICENESS[self._step.kind]:
            os.nice(niceness)
            # The kernel may divide processor time by session first, and every QEMU has its own.
            with contextlib.suppress(OSError):
                Path("/proc/self/autogroup").write_text(str(niceness))

    def poll(self) -> Result | None:
        """The result, once, when the step has ended. What it left running is killed."""
        pid, status, usage = os.wait4(self._child.pid, os.WNOHANG)
        if not pid:
            return None
        elapsed_s = time.monotonic() - self._began
        self._child.returncode = os.waitstatus_to_exitcode(status)
        processor_s = usage.ru_utime + usage.ru_stime
        if self._group:
            counters = dict(line.split() for line in (self._group / "cpu.stat").read_text().splitlines())
            processor_s = int(counters["usage_usec"]) / 1e6
        self.kill()
        return Result(self._step, self._verdict(), self._began, elapsed_s, processor_s, self._log)

    def _verdict(self) -> Verdict:
        if self._child.returncode < 0:
            return self._fail(f"a signal ended this step: {signal.strsignal(-self._child.returncode)}")
        if self._child.returncode:
            return Verdict.SKIPPED if self._child.returncode == 77 else Verdict.FAILED
        if self._step.must_print and not re.search(self._step.must_print, self._log.read_text(errors="replace")):
            return self._fail(f"nothing in this output matches {self._step.must_print}")
        return Verdict.PASSED

    def _fail(self, reason: str) -> Verdict:
        with self._log.open("a") as log:
            print(f"\nFAILED: {reason}", file=log)
        return Verdict.FAILED

    def terminate(self) -> None:
        """Asks the step to end, so that it takes its lab down."""
        self._signal(signal.SIGTERM)

    def kill(self) -> None:
        self._signal(signal.SIGKILL)
        if not self._group:
            return
        with contextlib.suppress(FileNotFoundError):  # before Linux 5.14
            (self._group / "cgroup.kill").write_text("1")
        deadline = time.monotonic() + 5
        while (self._group / "cgroup.procs").read_text() and time.monotonic() < deadline:
            time.sleep(0.05)
        with contextlib.suppress(OSError):
            self._group.rmdir()

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._child.pid, number)


def _new_control_group(name: str) -> Path | None:
    """A child of this process's own group of version 2, so that all limits stay in force."""
    with contextlib.suppress(OSError):
        mount = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/mounts").read_text(), re.MULTILINE)
        own = re.search(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
        if mount and own:
            group = Path(mount[1]) / own[1] / name
            group.mkdir()
            return group
    return None
