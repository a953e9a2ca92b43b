"""Where the agent finds the server that answers the word count's requests (wc/cli/server.py)."""

from faultline_common.protocol.messages import Destination

#: The server's socket in a host's directory. A connection to it would keep a dedicated disk busy,
#: so it is not in `jobs`.
SOCKET = "commands/socket"


def destination(folder: str, user: str) -> Destination:
    """Return the word count on the host whose directory is ``folder``, with its worker ``user``."""
    # A request that runs a map-reduce app needs the same seed as the app's tasks.
    python = ("env", "PYTHONHASHSEED=0", f"{folder}/env/bin/python", "-P")
    server = ("-m", "wc.cli.server", "--config", f"{folder}/etc/wc.json", "--stdin")
    return Destination(user=user, socket=f"{folder}/{SOCKET}", command=python + server)
