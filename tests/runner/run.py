"""Runs the steps of a pool, and reports on them."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from pathlib import Path

from .pool import Pool
from .process import Process, Result, Verdict
from .step import Step

TAIL_LINES = 80
GRACE_S = 30
CAUSE = re.compile(r"^\s*(FAILED|FAIL |SKIPPED|error(\[\w+\])?: |test \S+ \.\.\. FAILED)")


class Run:
    def __init__(self, root: Path, environment: dict[str, str], logs: Path) -> None:
        self._root, self._environment, self._logs = root, environment, logs
        self._began, self._idle_before_s = time.monotonic(), _idle_s()
        self._running: list[Process] = []
        self.results: list[Result] = []

    def execute(self, pool: Pool, on_pass: Callable[[Result], None]) -> None:
        """Returns when all steps have ended. After an exception, it ends those that run."""
        self._logs.mkdir(parents=True, exist_ok=True)
        try:
            while not pool.is_done():
                while step := pool.start():
                    print(f"started    at {time.monotonic() - self._began:4.0f} s  {step.name}", flush=True)
                    self._running.append(Process(step, self._root, self._environment, self._logs))
                for result in self._collect():
                    self._add(result)
                    if result.verdict is Verdict.PASSED:
                        on_pass(result)
                    if lost := pool.end(result.step, result.verdict is Verdict.PASSED):
                        print(f"{len(lost)} steps cannot run without {result.step.name}", flush=True)
        finally:
            self._stop()

    def _collect(self) -> list[Result]:
        time.sleep(0.1)
        polled = [(process, process.poll()) for process in self._running]
        self._running = [process for process, result in polled if not result]
        return [result for _, result in polled if result]

    def _stop(self) -> None:
        for process in self._running:
            process.terminate()
        deadline = time.monotonic() + GRACE_S
        while self._running and time.monotonic() < deadline:
            self._collect()
        for process in self._running:
            process.kill()

    def _add(self, result: Result) -> None:
        self.results.append(result)
        if result.verdict is Verdict.FAILED:
            print(f"\n== the end of {result.log}", *_lines(result)[-TAIL_LINES:], sep="\n")
        print(self._row(result), flush=True)

    def _row(self, result: Result) -> str:
        return (
            f"{result.verdict.value:7} began {result.began - self._began:4.0f} s, took {result.elapsed_s:4.0f} s, "
            f"cost {result.processor_s:4.0f} s  {result.step.name}"
        )

    def summarise(self, selected: list[Step], notes: list[str]) -> bool:
        """Prints the table of times, and returns whether every step ran and none failed."""
        cost_s = sum(result.processor_s for result in self.results)
        print(
            f"\n== summary after {time.monotonic() - self._began:.0f} s: the steps cost {cost_s:.0f} processor "
            f"seconds, and the processors were idle for another {_idle_s() - self._idle_before_s:.0f}"
        )
        for result in sorted(self.results, key=lambda it: (list(Verdict).index(it.verdict), it.began)):
            print(self._row(result))
            if result.verdict is not Verdict.PASSED:
                for line in [line for line in _lines(result) if CAUSE.match(line)][:5]:
                    print(f"    {line.strip()[:300]}")
                print(f"    see {result.log}")
        verdicts = [result.verdict for result in self.results]
        missing = len(selected) - len(verdicts)
        if missing:
            print(f"FAILED  {missing} steps did not run to their end")
        failed = verdicts.count(Verdict.FAILED) + missing
        print(*notes, f"{verdicts.count(Verdict.PASSED)} passed, {failed} failed", sep="\n")
        return not failed


def _lines(result: Result) -> list[str]:
    return result.log.read_text(errors="replace").splitlines()


def _idle_s() -> float:
    _, _, _, _, idle, waiting_for_io, *_ = Path("/proc/stat").read_text().split()
    return (int(idle) + int(waiting_for_io)) / os.sysconf("SC_CLK_TCK")
