"""Tools for the course labs. Runs on the controller.

- lab_contract.py says how a solution is loaded and called, and what limits it must meet.
- solution/ runs a student's solution on the cluster, in place of faultline's own word count.
- grader/ grades solutions under faults, in a sandbox.
- experiments/ answers the labs' questions by measuring, and writes a report.
"""

from faultline.imports import load_packages

load_packages()
