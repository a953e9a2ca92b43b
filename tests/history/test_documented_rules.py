"""The manual lists exactly the rules that the checkers apply."""

import importlib
import pkgutil
import re
from pathlib import Path

import faultline.history
from faultline.testing.chaos import rules as chaos_rules

MANUAL = Path(__file__).parents[2] / "docs/reference/checkers.md"


def test_each_rule_in_the_manual_is_one_function():
    rules = {*chaos_rules.PROGRAM_RULES, *chaos_rules.IDLE_RULES, *chaos_rules.STEP_RULES}
    for module in pkgutil.walk_packages(faultline.history.__path__, "faultline.history."):
        for name, value in vars(importlib.import_module(module.name)).items():
            if name.endswith("RULES"):
                rules.update(value)
    documented = re.findall(r"(?m)^\| `(\w+)` \| (?:invalid|unknown|note)\b", MANUAL.read_text())
    assert sorted(documented) == sorted(rule.__name__ for rule in rules)
