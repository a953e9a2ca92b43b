"""Command prefixes and scripts that give a command only what a restricted machine offers."""

#: The capabilities that Docker gives every container.
DOCKER_CAPABILITIES = (
    *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD"),
    *("NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
)
#: A prefix that runs a command with only a loopback interface, on which port 6379 is free.
OFFLINE = ("unshare", "--net", "sh", "-ec", 'ip link set lo up; exec "$@"', "sh")


def with_capabilities(names):
    """Return a command prefix that leaves root with only the given capabilities."""
    kept = ",".join(f"+{name.lower()}" for name in names)
    return ("setpriv", f"--bounding-set=-all,{kept}")


def beside_a_bystander(command):
    """Return a bash script that runs a command next to another process of the same user.

    The script fails if that process does not survive, or if user namespaces are available.
    Otherwise, it has the command's exit code.
    """
    return f"""
        if unshare --user true 2>/dev/null; then
            echo "User namespaces are not denied."
            exit 100
        fi

        sleep infinity >/dev/null 2>&1 &
        code=0
        {command} || code=$?
        if ! grep -q '^State:.S' /proc/$!/status; then
            echo "The bystander was killed or stopped."
            exit 100
        fi
        exit $code
    """
