"""The inventory's `[[programs]]` that run on a host, including those of a student's solution."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from functools import partial

from provision.agent.programs import reaper
from provision.host import operations, steps
from provision.host.facts import Ask, Facts
from provision.host.operations import Action, PreconditionError
from provision.host.programs import isolation_prefix, solution_files, user_steps
from provision.host.programs.program_files import Installation
from provision.host.programs.project_files import ProjectFiles
from provision.host.roles.host_role import HostRole, TemplateValues
from provision.host.secrets.secret_files import Reader, secret
from provision.inventory.schema import Host, Inventory
from provision.software.course_packages import course_packages
from provision.software.wheels import Bundle, WheelError


class UserSoftware:
    """What `hosts` get from the user's project, which is read before any of them is touched.

    `force` allows replacing the files that a program has changed. Raises PreconditionError.
    """

    def __init__(self, inventory: Inventory, hosts: list[Host], *, force: bool = False) -> None:
        self.force = force
        self.project = ProjectFiles(inventory)
        self.steps = user_steps.collect(self.project, hosts)
        self.shipments = {
            (host, program.name): Installation(program, inventory, host).shipment(self.project)
            for host in hosts
            for program in inventory.programs_of(host)
        }

        #: See `Plan.rolling_programs`. A command's condition may depend on the earlier steps.
        programs = inventory.programs
        self.rolling_programs = {program.name: True for program in programs if program.templates}
        for step in (step for host in self.steps.values() for step in host.steps):
            for name in step.notify:
                is_certain = self.rolling_programs.get(name, True)
                self.rolling_programs[name] = is_certain and isinstance(step, user_steps.PathStep)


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

    def install(self, facts: Facts, software: UserSoftware, ask: Ask) -> Iterator[Action]:
        """Install each program's packages, files and scripts."""
        group = self.context.worker_group(facts)
        if self.host in self.inventory.solution_replicas:
            archive = solution_files.archive_path(self.inventory, self.host)
            code = solution_files.code(self.inventory)
            yield from operations.file(facts, archive, code, group=group, mode=0o640)

        bundles = self.packages(facts)
        for program in self.inventory.programs_of(self.host):
            bundle = bundles.get(program.name)
            installation = Installation(program, self.inventory, self.host, bundle)
            yield from installation.install_packages(facts)
            yield from installation.create_directories(facts, group)
            shipment = software.shipments[self.host, program.name]
            yield from installation.ship(facts, group, shipment, ask, force=software.force)
            yield from installation.write_scripts(facts, group)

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
        prefix = partial(isolation_prefix.for_program, self.inventory, self.host, prepares=True)
        prefixes = {name: shlex.join(prefix(name)) for name in self.context.user_program_names}
        settings = {program.name: program.supervisor for program in self.inventory.programs}
        return {"user_programs": prefixes, "extra_settings": settings, "reaper": reaper.__name__}
