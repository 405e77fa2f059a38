"""Runs the project's tests, and installs the Debian packages that they need. See docs/internals/testing.md.

Without arguments it runs what CI runs: the groups quick and always, and the slice that tests/schedule/counter selects.
That needs root on Debian 12 or 13.

Exit: 0 all passed, 1 something failed, 2 wrong usage or a missing tool.
"""

from __future__ import annotations

import argparse
import datetime
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from . import catalog
from .passes import Pass, Passes
from .pool import Pool
from .process import Result
from .project import Project
from .run import Run
from .schedule import FIXED, Invalid, Schedule, slice_of
from .step import Kind

ROOT = Path(__file__).resolve().parents[2]
STEPS, COUNTER, PASSED = (ROOT / "tests/schedule" / name for name in ["steps", "counter", "passed"])
PROCESSORS = len(os.sched_getaffinity(0))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("tests/run", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("names", nargs="*", default=[], metavar="NAME", help="runs only these steps and groups")
    mode.add_argument("--full", action="store_true", help="runs every step, which takes many hours")
    mode.add_argument("--list", action="store_true", help="prints the groups with their costs and steps")
    mode.add_argument("--check", action="store_true", help="checks the schedule against its budgets")
    parser.add_argument(
        "--quick", action="store_true", help="installs nothing and needs no root; runs the group quick, or each NAME"
    )
    parser.add_argument("--record", action="store_true", help="writes the measured costs into the schedule")
    parser.add_argument(
        "--load",
        type=float,
        default=0.6 * PROCESSORS,
        metavar="PROCESSORS",
        help="how many processors the steps with time limits may keep busy (default: %(default).1f)",
    )
    options = parser.parse_args()
    if options.quick and (options.full or options.list or options.check):
        parser.error("--quick goes only with names, --record and --load")
    return options


def print_groups(schedule: Schedule) -> None:
    passes = Passes(PASSED.read_text(), schedule)
    for group in schedule.groups():
        steps = [step for step in schedule.select([group]) if step.name in schedule.members(group)]
        last = passes.of_group(group)
        never = ", no recorded pass" if passes.tracked(schedule.members(group)) else ""
        when = f", last passed on {last.time} at {last.revision}" if last else never
        print(f"{group}: {schedule.cost_s(steps)} processor seconds{when}")
        print(*(f"    {step.name}" for step in steps), sep="\n")


def oldest_long_group(project: Project, schedule: Schedule) -> str:
    passes = Passes(PASSED.read_text(), schedule)
    group = passes.oldest_long_group()
    last = passes.of_group(group)
    if not last:
        return f"The group {group} has never passed. Run it with: tests/run {group}"
    commits = project.commits_since(last.revision)
    age = "" if commits is None else f", {commits} commits ago"
    return f"The oldest long group last passed on {last.time} at {last.revision}{age}. Run it with: tests/run {group}"


def record_pass(schedule: Schedule, name: str, revision: str | None) -> str | None:
    """Returns what to tell the user."""
    passes = Passes(PASSED.read_text(), schedule)
    if not passes.tracked([name]):
        return None
    if not revision:
        return "Some passes are not recorded, because the files differed from the last commit."
    now = datetime.datetime.now(datetime.timezone.utc)
    passes.record([name], Pass(f"{now:%Y-%m-%dT%H:%M}", revision))
    PASSED.write_text(passes.text())
    return "The passes are recorded. Commit tests/schedule/passed."


def record_cost(project: Project, result: Result) -> None:
    # Read again, so that edits made during the run stay.
    schedule = Schedule(STEPS.read_text(), catalog.steps(project))
    schedule.record(result.step.name, round(result.processor_s), round(result.elapsed_s))
    STEPS.write_text(schedule.text())


def run_steps(project: Project, schedule: Schedule, options: argparse.Namespace) -> bool:
    notes: list[str] = []
    if options.quick:
        names = options.names or ["quick"]
    elif options.full:
        names = schedule.groups()
    elif options.names:
        names = options.names
    else:
        names = [*FIXED, slice_of(COUNTER.read_text())]
        notes = [f"This run had {names[-1]}. Each submission must raise tests/schedule/counter by one."]
        notes.append(oldest_long_group(project, schedule))
    steps = schedule.select(names)
    if options.quick and any(step.name in ("install", "build:libvirt", "build:previous-release") for step in steps):
        raise Invalid("these steps need libvirt or other packages; run them as root, without --quick")
    if os.geteuid() != 0 and any(step.name == "install" for step in steps):
        raise Invalid("these steps install packages and start guests; run them as root, or use --quick")

    revision, was_cold = project.revision(), not (project.target / "release").exists()

    def record(result: Result) -> None:
        """Writes at once, so that a run which is killed keeps what has passed."""
        # A build that finds earlier work says nothing about its cost in CI.
        if options.record and (was_cold or result.step.kind is not Kind.BUILD):
            record_cost(project, result)
        if options.full or (options.names and not options.quick):
            note = record_pass(schedule, result.step.name, revision if revision == project.revision() else None)
            if note and note not in notes:
                notes.append(note)

    run = Run(ROOT, project.environment(), project.target / "steps")
    if not options.record:
        subprocess.run([ROOT / "tests/dependency-cache", "restore"], check=True)
    print(f"Running {len(steps)} steps. Their output is in {project.target / 'steps'}.", flush=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run.execute(Pool(steps, schedule.entry, PROCESSORS, options.load), record)
    except KeyboardInterrupt:
        notes.append("The run was interrupted.")
    return run.summarise(steps, notes)


def main() -> bool:
    options = parse_arguments()
    for tool in ["cargo", "cc", "jq"] if options.quick else ["cargo"]:
        if not shutil.which(tool):
            raise Invalid(f"{tool} is missing; install it")
    project = Project.read(ROOT, has_libvirt=not options.quick)
    schedule = Schedule(STEPS.read_text(), catalog.steps(project))
    if options.list:
        print_groups(schedule)
        return True
    if options.check:
        for fault in schedule.faults():
            print(f"FAILED: tests/schedule/steps: {fault}")
        print(*schedule.budgets(), sep="\n")
        return not schedule.faults()
    return run_steps(project, schedule, options)


try:
    sys.exit(0 if main() else 1)
except (Invalid, subprocess.CalledProcessError) as error:
    print(f"tests/run: {error}", file=sys.stderr)
    sys.exit(2)
