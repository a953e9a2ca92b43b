"""The steps in which every role gets a turn."""

from __future__ import annotations

from collections.abc import Iterator

from provision.host.facts import Facts
from provision.host.operations import Action
from provision.host.roles.host_context import HostContext

#: The variables for the Jinja templates in supervisor/, by name.
TemplateValues = dict[str, object]


class HostRole:
    """A part of a host's desired state. Each step does nothing unless the role overrides it."""

    def __init__(self, context: HostContext) -> None:
        self.context = context
        self.inventory = context.inventory
        self.host = context.host
        self.folder = context.folder

    def check_requirements(self, facts: Facts) -> Iterator[Action]:
        """Raise PreconditionError if the role cannot run on this host."""
        yield from ()

    def create_users(self, facts: Facts) -> Iterator[Action]:
        yield from ()

    def create_directories(self, facts: Facts) -> Iterator[Action]:
        yield from ()

    def install_secrets(self, facts: Facts) -> Iterator[Action]:
        yield from ()

    def template_values(self, facts: Facts) -> TemplateValues:
        """Return the template variables that the role provides."""
        return {}

    def prepare_to_start(self, facts: Facts, values: TemplateValues) -> Iterator[Action]:
        """Make any last changes, once the configuration files have been written."""
        yield from ()

    def clean_up(self, facts: Facts) -> Iterator[Action]:
        """Remove what is no longer needed, once the programs have restarted."""
        yield from ()
