import contextlib
import io
import os
import signal
import tempfile
import unittest
from pathlib import Path

from .pool import Pool
from .run import Run
from .schedule import UNRECORDED
from .step import Kind, Step

SPIN = "python3 -c 'import time\nwhile time.process_time() < 0.3: pass'"


def shell(name, script, **options):
    return Step(name, Kind.TIMED, ("sh", "-c", script), **options)


def run(*steps, on_pass=lambda _: None):
    with tempfile.TemporaryDirectory() as directory, contextlib.redirect_stdout(io.StringIO()) as output:
        it = Run(Path(directory), dict(os.environ), Path(directory) / "logs")
        it.execute(Pool(steps, lambda _: UNRECORDED, 2, 2), on_pass)
        return it.summarise(list(steps), []), output.getvalue().splitlines(), it.results


class Results(unittest.TestCase):
    def test_a_skip_is_neither_a_pass_nor_a_failure(self):
        has_passed, lines, _ = run(shell("a", "true"), shell("b", "exit 77"))
        self.assertEqual((has_passed, lines[-1]), (True, "1 passed, 0 failed"))

    def test_a_failure_shows_its_cause_and_fails_what_needs_it(self):
        has_passed, lines, _ = run(shell("a", "echo FAILED at line 3; exit 1"), shell("b", "true", needs=("a",)))
        self.assertEqual((has_passed, lines[-1]), (False, "0 passed, 2 failed"))
        self.assertIn("    FAILED at line 3", lines)

    def test_each_pass_is_reported_before_the_next_step_starts(self):
        steps = [shell("a", "true"), shell("b", "test -e logs/a.passed", needs=("a",)), shell("c", "false")]
        passed = []

        def on_pass(result):
            passed.append(result.step.name)
            result.log.with_suffix(".passed").touch()

        run(*steps, on_pass=on_pass)
        self.assertEqual(passed, ["a", "b"])

    def test_a_missing_program_or_missing_output_fails(self):
        steps = [Step("a", Kind.BUILD, ("./absent",)), shell("b", "echo 0 ran", must_print="[1-9] ran")]
        self.assertEqual(run(*steps)[1][-1], "0 passed, 2 failed")

    def test_a_signal_is_named_even_if_the_runner_ignores_it(self):
        before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
        self.addCleanup(signal.signal, signal.SIGHUP, before)
        has_passed, output, _ = run(shell("hangs-up", "kill -HUP $$"))
        self.assertFalse(has_passed)
        self.assertIn("FAILED: a signal ended this step: Hangup", output)

    def test_the_cost_includes_the_children_of_a_step(self):
        _, _, [result] = run(shell("a", f"{SPIN}; {SPIN}"))
        self.assertGreaterEqual(result.processor_s, 0.6)
