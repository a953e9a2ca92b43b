"""The inventory's `[[programs]]` that run on a host, including those of a student's solution."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator

from provision.agent.programs import reaper
from provision.host import operations, steps
from provision.host.facts import Facts
from provision.host.operations import Action, PreconditionError
from provision.host.programs import isolation_prefix, program_files, solution_files
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.secrets.secret_files import Reader, secret
from provision.software.course_packages import course_packages
from provision.software.wheels import Bundle, WheelError


class UserProgramsRole(HostRole):
    def install_secrets(self, facts: Facts) -> Iterator[Action]:
        """Install the password for a solution's Redis, if it needs one."""
        if not solution_files.password_file(self.inventory, self.host):
            return

        yield steps.SECRETS
        yield from operations.directory(facts, f"{self.folder}/etc/secrets", "root", "root", 0o711)
        programs = self.inventory.programs_of(self.host)
        names = tuple(program.name for program in programs if program.of_solution)
        reader = Reader(self.inventory.worker_user, self.context.worker_group(facts), names)
        name = solution_files.PASSWORD_NAME
        yield from secret(facts, self.folder, name, self.context.passwords[name], reader)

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
                bundles[program.name] = facts.bundle(pip)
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
