"""The inventory's `[[programs]]` that run on a host, including those of a student's solution."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator

from provision.agent.programs import reaper
from provision.host.facts import Facts
from provision.host.installation.python_bundles import bundle_for
from provision.host.operations import Action, PreconditionError
from provision.host.programs import isolation_prefix, program_files
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.software.course_packages import course_packages
from provision.software.wheels import Bundle, WheelError


class UserProgramsRole(HostRole):
    def install(self, facts: Facts) -> Iterator[Action]:
        """Install each program's packages, files and scripts."""
        group = self.context.worker_group(facts)
        return program_files.install(facts, self.inventory, self.host, group, self.packages(facts))

    def packages(self, facts: Facts) -> dict[str, Bundle]:
        """Return a bundle of packages for each program that needs any, by program name.

        Raises PreconditionError if the required wheels cannot be obtained.
        """
        bundles = {}
        for program in self.inventory.programs_of(self.host):
            pip = course_packages(facts.python) if program.uses_course_packages else program.pip
            if not pip:
                continue

            try:
                bundles[program.name] = bundle_for(facts, pip)
            except WheelError as error:
                table = "[solution]" if program.of_solution else f"[[programs]] {program.name}:"
                raise PreconditionError(f"{table} pip = {json.dumps(pip)}: {error}") from None
        return bundles

    def template_values(self, facts: Facts) -> TemplateValues:
        prefixes = {
            name: shlex.join(isolation_prefix.for_program(self.inventory, self.host, name))
            for name in self.context.user_program_names
        }
        return {"user_programs": prefixes, "reaper": reaper.__name__}
