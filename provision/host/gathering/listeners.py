"""Print `address|process|folder` for each socket that listens on a port. Runs on a host.

    python3 -I -S -c SOURCE ADDRESS PORT

It lists sockets on this address, and on all addresses. A process that is ending still has its
socket, but no working directory: then it waits until the socket is gone. Standard library only.
"""

import os
import sys
import time

ENDING_SECONDS, POLL_SECONDS = 10.0, 0.1
LISTENING = "0A"


def sockets(address: str, port: int) -> dict[str, tuple[str, int]]:
    """Return the address and the user's number of each listening socket, by its name in /proc."""
    number = int.from_bytes(bytes(map(int, address.split("."))), sys.byteorder)
    names = {f"{number:08X}": address, "0" * 8: "0.0.0.0", "0" * 32: "[::]"}  # noqa: S104
    found = {}
    for table in filter(os.path.exists, ("/proc/net/tcp", "/proc/net/tcp6")):
        with open(table) as lines:
            for _, local, _, state, _, _, _, user, _, inode, *_ in map(str.split, lines):
                where, _, there = local.partition(":")
                if state == LISTENING and there == f"{port:04X}" and where in names:
                    found[f"socket:[{inode}]"] = names[where], int(user)
    return found


def holder(socket: str) -> str:
    """Return `process|folder` of a process that has the socket; "" if none is in sight."""
    user, group = os.geteuid(), os.getegid()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        try:
            if not os.access(f"/proc/{pid}/cwd", os.F_OK):
                # A container's root may look into a process only as its user.
                owner = os.stat(f"/proc/{pid}")
                os.setegid(owner.st_gid)
                os.seteuid(owner.st_uid)
            for name in os.listdir(f"/proc/{pid}/fd"):
                if _link(f"/proc/{pid}/fd/{name}") == socket:
                    with open(f"/proc/{pid}/comm") as comm:
                        return (
                            f"{comm.read().strip()} (pid {pid})|{os.readlink(f'/proc/{pid}/cwd')}"
                        )
        except OSError:  # it has ended, or is another user's
            continue
        finally:
            os.seteuid(user)
            os.setegid(group)
    return ""


def _link(path: str) -> str:
    try:
        return os.readlink(path)
    except FileNotFoundError:  # it was closed meanwhile
        return ""


def main(address: str, port: int) -> None:
    deadline = time.monotonic() + ENDING_SECONDS
    while True:
        rows = [(*found, holder(name)) for name, found in sockets(address, port).items()]
        is_ending = any(not process and os.geteuid() in (0, user) for _, user, process in rows)
        if not is_ending or time.monotonic() > deadline:
            break
        time.sleep(POLL_SECONDS)
    for where, user, process in rows:
        print(f"{where}|{process or f'a program of user {user}|'}")


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
