"""The verdict on a chaos run, for `fab chaos` and `fab check`. Runs on the controller.

Clients read every replica's splits and counts during and after the run, and the hosts are inspected
at its end. The verdict depends only on the recorded history, so a saved run can be checked again.

1. history.py decodes the history into records.
2. rules.py has the rules, and messages.py has the wording of their findings.
3. checks.py groups the rules into the checks that users see.
4. judgement.py runs the checks and builds the result, which printed_judgement.py formats.
"""

from faultline.testing.chaos.checkers.checks import READY
from faultline.testing.chaos.checkers.history import SHRINKS
from faultline.testing.chaos.checkers.judgement import CheckedRun, Judgement, judge, judged
from faultline.testing.chaos.checkers.printed_judgement import lines

__all__ = ["READY", "SHRINKS", "CheckedRun", "Judgement", "judge", "judged", "lines"]
