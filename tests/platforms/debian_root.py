"""A minimal Debian system in a directory, in which scripts run as if on a fresh machine."""

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from tests.support.netns import CHECKOUT

#: The prefixes of the variables that a script needs to reach the package indexes.
INDEX_VARIABLES = ("PIP_", "SSL_CERT_", "REQUESTS_CA_", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY")
#: The files that it needs for the same purpose.
INDEX_FILES = ("etc/hosts", "etc/resolv.conf")
#: Makes the directory $0 the root, and runs the other arguments. Unlike chroot, pivot_root still
#: lets users create namespaces. All mounts and processes disappear when the command exits.
ENTER = """
mount --rbind "$0" "$0"
cd "$0"
mount -t proc proc proc
mount --rbind /dev dev
mount -t tmpfs tmpfs dev/shm
mount --rbind -o ro /sys sys
mkdir -p old-root
pivot_root . old-root
umount --lazy /old-root
"$@"
exit
"""


@dataclass
class DebianRoot:
    folder: Path

    @classmethod
    def create(cls, folder, packages=()):
        """Install Debian 12's essential packages and ``packages``, and nothing else."""
        included = ",".join(["ca-certificates", *packages])
        command = ["debootstrap", "--variant=minbase", f"--include={included}", "bookworm", folder]
        subprocess.run(command, check=True, umask=0o022)

        for name in INDEX_FILES:
            (folder / name).unlink(missing_ok=True)
            shutil.copyfile(Path("/", name), folder / name)
        root = cls(folder)
        root._trust_our_certificates()
        return root

    def _trust_our_certificates(self):
        """A mirror or proxy may have a certificate that only this machine trusts."""
        bundle = "etc/ssl/certs/ca-certificates.crt"
        shutil.copyfile(Path("/", bundle), self.folder / "usr/local/share/ca-certificates/host.crt")
        shutil.copyfile(Path("/", bundle), self.folder / bundle)

    def clone_project(self, path):
        """Clone the checkout's last commit to an absolute path in this system."""
        git = ["git", "-c", "safe.directory=*", "clone", "--quiet", "--no-hardlinks"]
        subprocess.run([*git, CHECKOUT, f"{self.folder}{path}"], check=True, umask=0o022)

    def run(self, script, prefix=(), outer_prefix=(), code=0):
        """Run a bash script as root, check its exit code, and return its output.

        ``prefix`` is a command of this system under which to run the script, and ``outer_prefix``
        is a command of the real machine.
        """
        variables = {
            name: value
            for name, value in os.environ.items()
            if name.upper().startswith(INDEX_VARIABLES)
        }
        variables |= {"PATH": "/usr/sbin:/usr/bin", "HOME": "/root"}

        unshare = [*outer_prefix, "unshare", "--mount", "--pid", "--fork", "--kill-child"]
        done = subprocess.run(
            [*unshare, "bash", "-ec", ENTER, self.folder, *prefix, "bash", "-ec", script],
            env=variables,
            umask=0o022,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == code, f"{script}\n{done.stdout}"
        return done.stdout
