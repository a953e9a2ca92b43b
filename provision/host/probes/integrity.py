"""Shell commands that check whole directory trees, which are too large to list as facts.

Both `provision` and `doctor` use them.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from provision.connect.contract import run_as
from provision.host.layout import ProgramPaths
from provision.inventory.schema import Host, Inventory

#: The `find` test for files that their owner cannot use, or that anyone can change.
WRONG_MODE = "-type d ! -perm -700 -o ! -type l ! -perm -600 -o -type d,f -perm -002"
#: Stands for the ID of a user that does not exist yet, and so owns nothing.
UNUSED_ID = 2**32 - 2


@dataclass(frozen=True)
class Tree:
    """A directory whose contents are written by programs, and must all belong to `user`.

    `is_work_folder` marks the working directory of a user's program. The modes in it are up to
    that program, and it may have files that the user has put there as root. `skipped` is a glob for
    any paths that are left alone.
    """

    path: str
    user: str
    is_work_folder: bool = False
    skipped: str = ""

    def check_command(self) -> str:
        """Return a command that prints the directory's path if anything in it needs repair."""
        first_match = f"$({self._find_wrong_files()} -print -quit)"
        return f'[ -z "{first_match}" ] || echo {self.path}'

    def _find_wrong_files(self) -> str:
        """Return `find` commands for whatever needs repair, to which actions can be appended."""
        if not self.is_work_folder:
            return rf"{self._contents} \( {self._has_other_owner} -o {WRONG_MODE} \)"

        # Files that belong to root are allowed inside, but the directory must be the user's.
        wrong_directory = f"find {self.path}/ -maxdepth 0 {self._has_other_owner}"
        wrong_contents = f"{self._contents} {self._has_other_owner} ! -uid 0"
        return f"{wrong_directory}; {wrong_contents}"

    def repair_command(self) -> str:
        """Return a command that repairs the contents, without following the user's symlinks."""
        owner = f"{self._id('u')}:{self._id('g')}"
        chown = f"{self._contents} {self._has_other_owner} -execdir chown -fh {owner} {{}} +"
        if self.is_work_folder:
            return chown

        # chmod follows symlinks, so it must not run as root.
        chmod = f"{self._contents} \\( {WRONG_MODE} \\) -exec chmod u+rwX,o-w {{}} \\;"
        return f"{chown}; {run_as(self.user)}{chmod}"

    @property
    def _contents(self) -> str:
        """A `find` command for everything in the directory, to which tests can be appended."""
        find = f"find {self.path}/ -xdev -ignore_readdir_race -mindepth 1"
        return f"{find} -path '{self.path}/{self.skipped}' -prune -o" if self.skipped else find

    @property
    def _has_other_owner(self) -> str:
        return f"! -uid {self._id('u')}"

    def _id(self, kind: str) -> str:
        """Return a shell expression for the owner's user ID ("u") or group ID ("g")."""
        if self.user == "root":  # in a single-user cluster, this stands for the current user
            return f"$(id -{kind})"
        return f"$(id -{kind} {self.user} || echo {UNUSED_ID})"


def trees(inventory: Inventory, host: Host) -> Iterator[Tree]:
    """Yield the directories of a host that its programs write to."""
    folder = inventory.folder(host)
    yield Tree(f"{folder}/log", "root")
    yield Tree(f"{folder}/run", "root", skipped="postgresql")  # see isolation_prefix.py

    if inventory.cluster.counting:
        yield Tree(f"{folder}/redis", inventory.redis_user)
        yield Tree(f"{folder}/sentinel", inventory.redis_user)
        # A map-reduce app can create temporary files with any mode.
        yield Tree(f"{folder}/jobs", inventory.worker_user, skipped=".workers/*.tmp/*")
        yield Tree(f"{folder}/crash", inventory.worker_user)
        yield Tree(f"{folder}/commands", inventory.worker_user)

    for program in inventory.programs_of(host):
        paths = ProgramPaths(folder, program.name)
        yield Tree(paths.work, inventory.worker_user, is_work_folder=True)
        yield Tree(paths.state, inventory.worker_user)
        yield Tree(paths.inbox, inventory.worker_user)


def wrong_trees_script(inventory: Inventory, host: Host) -> str:
    """Return a script that prints the directories whose contents have the wrong owner or mode."""
    return "\n".join(tree.check_command() for tree in trees(inventory, host))
