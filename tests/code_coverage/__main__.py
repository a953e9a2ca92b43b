"""Run a command, save its coverage in `.coverage`, and compare the coverage with our goals.

python -m tests.code_coverage COMMAND...
"""

import io
import sys
from pathlib import Path

from coverage import Coverage

from faultline.course.grader.course_environment import prepare
from tests.code_coverage.measurement import measure

#: The percentage of lines and branches that the whole suite should cover, by file pattern.
GOALS = {"*": 90, "wc/crdt/*": 97, "cgroups/*": 97}


def main(command: list[str]) -> int:
    coverage = Coverage()
    sources = []
    for package in coverage.get_option("run:source"):
        sources += Path(package).resolve().rglob("*.py")

    measurement = measure(command, sources, course_packages())

    coverage.erase()
    data = coverage.get_data()
    data.add_arcs(measurement.arcs_by_path)
    data.touch_files([str(path) for path in sources])  # files that never ran count too
    print_report(coverage)
    return measurement.exit_code


def course_packages() -> Path:
    """Return the site-packages of the environment in which students' solutions run."""
    environment = Path(prepare().python).parents[1]
    (site_packages,) = environment.glob("lib/*/site-packages")
    return site_packages


def print_report(coverage: Coverage) -> None:
    print("\nCoverage of lines and branches:")
    for pattern, goal in GOALS.items():
        percent = coverage.report(include=[pattern], file=io.StringIO())
        label = "overall" if pattern == "*" else pattern
        print(f"  {label:<10} {percent:5.1f}% (the goal for the whole suite is {goal}%)")
    print("Run `.venv/bin/coverage report` or `.venv/bin/coverage html` to see what never ran.")


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
