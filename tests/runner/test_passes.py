import unittest

from .passes import Pass, Passes
from .schedule import Invalid
from .test_schedule import schedule

SCHEDULE = schedule("long-x 1 1 a\nlong-x 1 1 b\nlong-y 1 1 c\nalways 1 1 d\n", "a", "b", "c", "d")
EARLY, LATE = Pass("2030-01-01T09:00", "ffffffff"), Pass("2030-01-01T10:00", "00000000")


class Records(unittest.TestCase):
    def test_a_group_has_passed_only_once_each_of_its_steps_has(self):
        passes = Passes("", SCHEDULE)
        passes.record(["a", "c"], EARLY)
        self.assertEqual((passes.of_group("long-x"), passes.oldest_long_group()), (None, "long-x"))

    def test_a_group_is_as_old_as_its_oldest_step(self):
        passes = Passes("", SCHEDULE)
        passes.record(["b"], EARLY)
        passes.record(["a", "c"], LATE)
        self.assertEqual((passes.of_group("long-x"), passes.oldest_long_group()), (EARLY, "long-x"))

    def test_the_file_keeps_only_steps_that_rotate(self):
        passes = Passes("", SCHEDULE)
        passes.record(["c", "d", "removed"], LATE)
        self.assertEqual(passes.text().splitlines()[1:], ["2030-01-01T10:00 00000000 c"])
        self.assertEqual(Passes(passes.text(), SCHEDULE).of_group("long-y"), LATE)

    def test_a_damaged_line_is_refused(self):
        self.assertRaises(Invalid, Passes, "2030-01-01T10:00 c\n", SCHEDULE)
