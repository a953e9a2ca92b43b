"""Create realistic non-root SSH users. Their shell prints a greeting, and sudo prints a warning."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.netns import unique_name

#: The name and typical content of each shell's startup file, which runs before every command.
RC_FILES = {
    "bash": (".bashrc", "echo 'Welcome to the cluster'\necho careful >&2\nPATH=$HOME/bin:$PATH\n"),
    "tcsh": (".tcshrc", "echo 'Welcome to the cluster'\nset path = ($HOME/bin $path)\n"),
    "fish": (
        ".config/fish/config.fish",
        "echo 'Welcome to the cluster'\necho careful >&2\nset -x PATH $HOME/bin $PATH\n",
    ),
}
SUDO = """#!/bin/sh
echo 'sudo: unable to resolve host h1: Name or service not known' >&2
exec /usr/bin/sudo "$@"
"""


@contextmanager
def sudo_user(shell: str, public_key: str) -> Iterator[str]:
    """Create a temporary user with an SSH key and passwordless sudo, and yield the user's name."""
    name = f"fl-{unique_name()}"
    home = Path(tempfile.mkdtemp(dir="/var/tmp"))  # only root can enter pytest's folders
    rule = Path("/etc/sudoers.d") / name
    try:
        program = shutil.which(shell)
        assert program, f"{shell} is not installed"
        # The password "*" matches nothing. sshd would treat the default, "!", as a locked account.
        options = ["--system", "--no-create-home", "--password", "*", "--shell", program]
        subprocess.run(["useradd", *options, "--home-dir", home, name], check=True)
        file, text = RC_FILES[shell]
        for path, content in (
            (home / file, text),
            (home / "bin/sudo", SUDO),
            (home / ".ssh/authorized_keys", public_key),
        ):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(content)
        (home / "bin/sudo").chmod(0o755)
        subprocess.run(["chown", "-R", f"{name}:", home], check=True)
        rule.touch(0o440)
        rule.write_text(f"{name} ALL=(ALL) NOPASSWD: ALL\n")
        yield name
    finally:
        rule.unlink(missing_ok=True)
        # Without --force, userdel fails if the user's last session is still closing.
        subprocess.run(["userdel", "--force", name], check=False, capture_output=True)
        shutil.rmtree(home)
