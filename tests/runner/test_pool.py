import unittest

from .pool import Pool
from .schedule import Entry
from .step import Kind, Step


def step(name, kind=Kind.TIMED, needs=(), lock=None):
    return Step(name, kind, (), needs, lock=lock)


def pool(steps, **processor_s):
    """Each step takes 100 s."""
    return Pool(steps, lambda name: Entry("always", processor_s.get(name, 20), 100), processors=2, load=1.0)


def started(pool):
    return [step.name for step in iter(pool.start, None)]


class Starts(unittest.TestCase):
    def test_timed_steps_fill_the_load_with_the_most_expensive_first(self):
        steps = [step(name) for name in "abcd"]
        it = pool(steps, a=20, b=50, c=40, d=25)
        self.assertEqual(started(it), ["b", "c"])
        it.end(steps[1], True)
        self.assertEqual(started(it), ["d", "a"])

    def test_a_heavy_step_is_not_overtaken_and_runs_alone(self):
        build, light, heavy = step("build", Kind.BUILD), step("light"), step("heavy", needs=("build",))
        it = pool([build, light, heavy, step("late", needs=("build",))], heavy=190)
        self.assertEqual(started(it), ["build", "light"])
        it.end(build, True)
        self.assertEqual(started(it), [])
        it.end(light, True)
        self.assertEqual(started(it), ["heavy"])

    def test_builds_run_singly_in_their_order_and_computations_one_for_each_processor(self):
        builds = [step(name, Kind.BUILD) for name in "ab"]
        it = pool([*builds, *(step(name, Kind.COMPUTE) for name in "xyz"), step("t")], b=900, z=50)
        self.assertEqual(started(it), ["a", "z", "x", "t"])

    def test_steps_with_one_lock_never_overlap(self):
        steps = [step("a", lock="ports"), step("b", lock="ports"), step("c")]
        it = pool(steps)
        self.assertEqual(started(it), ["a", "c"])
        it.end(steps[0], False)
        self.assertEqual(started(it), ["b"])

    def test_a_failure_cancels_only_what_needs_it(self):
        steps = [step("a"), step("b", needs=("a",)), step("c", needs=("b",)), step("d")]
        it = pool(steps)
        self.assertEqual(started(it), ["a", "d"])
        self.assertEqual(it.end(steps[0], False), steps[1:3])
        self.assertFalse(it.is_done())
        it.end(steps[3], True)
        self.assertTrue(it.is_done())
