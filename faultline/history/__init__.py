"""Record histories of client operations and check them for consistency violations.

This package does not depend on a cluster, so it runs both on the controller and in clients.

recording.py records a history, and checker.py checks it. A check applies lists of small *rules*.
Each rule is a function that yields findings (findings.py), and leaves their wording to a module of
messages. verdict.py then combines the findings: any violation makes the history invalid, and
otherwise any missing evidence makes it unknown.

- Violations are found in linearizability/ for registers, and in convergence/ for sets and counters.
- fault_rules.py, recovery.py, client_rules.py and coverage_rules.py look for missing evidence.
- followers.py and skews.py say when a lack of answers is not the system's fault.
- availability/ is a separate check, which limits how long clients may go without a success.
"""

from faultline.imports import load_packages

load_packages(("provision", "cgroups"))  # the system under test may have a wc.py
