import unittest
from pathlib import Path

from . import catalog, programs
from .project import Project
from .schedule import FIXED_CASES_CAP_S, NEVER_ROTATE, SLICES, SUBMISSION_CAP_S, Invalid, Schedule, slice_of
from .step import Kind, Step

ROOT = Path(__file__).resolve().parents[2]


def schedule(text, *names, needs=None):
    steps = [Step(name, Kind.TIMED, (), (needs or {}).get(name, ())) for name in [*NEVER_ROTATE, *names]]
    return Schedule("".join(f"always 0 1 {name}\n" for name in NEVER_ROTATE) + text, steps)


def names(steps):
    return [step.name for step in steps]


class Selection(unittest.TestCase):
    def test_any_six_counters_in_a_row_select_every_slice(self):
        for first in range(20):
            self.assertEqual({slice_of(f"{first + later}\n") for later in range(6)}, set(SLICES))

    def test_a_group_brings_what_its_steps_need(self):
        text = "on-demand 1 1 a\non-demand 1 1 b\nslice-2 1 1 c\nslice-3 1 1 d"
        table = schedule(text, "a", "b", "c", "d", needs={"c": ("b",), "b": ("a",)})
        self.assertEqual(names(table.select(["slice-2"])), ["a", "b", "c"])
        self.assertEqual(table.faults(), [])

    def test_a_step_without_a_cost_always_runs_and_is_a_fault(self):
        table = schedule("", "case:new")
        self.assertIn("case:new", names(table.select(["always"])))
        self.assertEqual(table.faults(), ["case:new has no recorded cost; run: tests/run --record case:new"])

    def test_a_new_step_joins_the_cheapest_slice_and_a_known_one_keeps_its_group(self):
        costs = dict(zip(SLICES, [9, 9, 9, 2, 9, 9]))
        table = schedule("".join(f"{it} {cost} 1 {it}-step\n" for it, cost in costs.items()), "new", *STEPS_OF_SLICES)
        table.record("new", 20, 40)
        table.record("slice-1-step", 1, 1)
        again = Schedule(table.text(), table.select(table.groups()))
        self.assertEqual(again.members("slice-4"), ["new", "slice-4-step"])
        self.assertEqual(again.members("slice-1"), ["slice-1-step"])
        self.assertEqual(again.entry("new").load, 0.5)

    def test_bad_input_is_refused(self):
        for text in ["slice-7 1 1 a", "always 1 a", "always -1 1 a", "always 1 1 a\nquick 1 1 a"]:
            self.assertRaises(Invalid, schedule, text, "a")
        self.assertRaises(Invalid, schedule("").select, ["a"])
        self.assertRaises(Invalid, slice_of, "")


STEPS_OF_SLICES = [f"{group}-step" for group in SLICES]


class Budget(unittest.TestCase):
    def assert_fault(self, table, words):
        self.assertEqual([words in fault for fault in table.faults()], [True], table.faults())

    def test_the_cases_that_always_run_have_a_cap(self):
        self.assertEqual(schedule(f"always {FIXED_CASES_CAP_S} 1 case:a", "case:a").faults(), [])
        over = schedule(f"always {FIXED_CASES_CAP_S} 1 case:a\nalways 1 1 lab:b", "case:a", "lab:b")
        self.assert_fault(over, "the cases that always run")

    def test_a_slice_pays_for_the_builds_that_it_needs(self):
        table = schedule(f"on-demand {SUBMISSION_CAP_S} 1 a\nslice-5 1 1 b", "a", "b", needs={"b": ("a",)})
        self.assert_fault(table, "a run with slice-5")

    def test_no_step_goes_unrun(self):
        self.assert_fault(schedule("on-demand 1 1 a", "a"), "nothing runs a")

    def test_a_line_needs_its_step(self):
        self.assert_fault(schedule("always 1 1 gone"), "there is no step gone")

    def test_the_readme_never_rotates(self):
        steps = [Step(name, Kind.TIMED, ()) for name in NEVER_ROTATE]
        text = "".join(f"{'slice-1' if name == 'demo' else 'always'} 1 1 {name}\n" for name in NEVER_ROTATE)
        self.assert_fault(Schedule(text, steps), "demo must run in every submission")


class ThisProject(unittest.TestCase):
    def test_the_quick_group_needs_no_libvirt(self):
        steps = catalog.steps(Project.read(ROOT, has_libvirt=False))
        quick = Schedule((ROOT / "tests/schedule/steps").read_text(), steps).select(["quick"])
        self.assertIn("test:tests/cluster", names(quick))
        self.assertEqual([name for name in names(quick) if name == "install" or "libvirt" in name], [])

    def test_the_parts_of_a_program_run_each_test_once(self):
        for program, parts in programs.PARTS.items():
            for test in ["other", *parts.values(), "".join(parts.values())]:
                runs = [name for name, arguments in programs.selections(program) if selects(arguments, test)]
                self.assertEqual(len(runs), 1, f"{test} runs in {runs}")


def selects(arguments, test):
    """As Rust's test harness does, for a test without #[ignore]."""
    skipped = [it.removeprefix("--skip=") for it in arguments if it.startswith("--skip=")]
    filters = [it for it in arguments if not it.startswith("--")] or [""]
    return "--ignored" not in arguments and any(it in test for it in filters) and not any(it in test for it in skipped)
