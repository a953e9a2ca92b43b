"""Serve the dashboard."""

from __future__ import annotations

import secrets
import socket
import tempfile
import webbrowser
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from html import escape
from pathlib import Path
from typing import TypedDict
from urllib.parse import quote

from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.result import Listener, Result
from provision import own_namespaces
from provision.connect.factory import capabilities
from provision.inventory.units import TextOption
from provision.named_inventory import open_inventory
from provision.software.extras import install_command
from provision.text_files import read_text

#: How long to wait for open connections to finish at shutdown.
SHUTDOWN_SECONDS = 5


class DashboardAddress(TypedDict):
    """Where the dashboard is served."""

    #: The dashboard's URL, including its access token.
    address: str


Served = DashboardAddress  # the name in earlier releases


def dashboard(
    inventory_path: TextOption,
    number: int,
    token_file: TextOption,
    listener: Listener,
    *,
    open_page: bool,
) -> Result[DashboardAddress]:
    """Serve the dashboard on port ``number`` until the user presses Ctrl-C."""
    inventory = open_inventory(inventory_path, reaches_hosts=not open_page)
    if open_page and capabilities(inventory).has_namespace:
        own_namespaces.require()
    token = _token(token_file) if token_file else secrets.token_urlsafe(16)
    try:
        import uvicorn  # noqa: PLC0415 - slow to import, so validate the options first

        from faultline.dashboard.collector import Collector  # noqa: PLC0415
        from faultline.dashboard.web_app import Dashboard  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise CommandError(
            f"{error.name} is not installed. Run `{install_command('control')}` to install it."
        ) from None
    listening = socket.socket()
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        listening.bind(("127.0.0.1", number))
        listening.listen()  # Queue requests that arrive before the server is ready.
    except OSError as error:
        raise UsageError(
            f"Cannot listen on port {number}: {error.strerror}. Use --port 0 to pick a free port."
        ) from None
    address = f"http://127.0.0.1:{listening.getsockname()[1]}/?token={quote(token, safe='')}"
    listener.show(served := Result(DashboardAddress(address=address)))
    listener.say(f"{address}\nPress Ctrl-C to stop the dashboard.")
    with suppress(KeyboardInterrupt), _redirect_page(address) as page:
        if open_page:
            # Browsers refuse to run as root, so launch one before entering the user namespace.
            if not webbrowser.open(page):
                listener.warn("Cannot launch a browser. Open the URL manually.")
            inventory = open_inventory(inventory_path)
        collector = Collector(inventory)
        board = Dashboard(collector, token, inventory_path, lambda: server.should_exit)
        config = uvicorn.Config(
            board.app, log_level="warning", timeout_graceful_shutdown=SHUTDOWN_SECONDS
        )
        server = uvicorn.Server(config)
        with closing(collector):
            server.run(sockets=[listening])
    return served


@contextmanager
def _redirect_page(address: str) -> Iterator[str]:
    """Yield the URL of a private temporary file that redirects to ``address``.

    This keeps the token off the browser's command line, which is visible to every local user.
    """
    with tempfile.NamedTemporaryFile("w", prefix="faultline-", suffix=".html") as file:
        file.write(f'<meta http-equiv="refresh" content="0; url={escape(address)}">\n')
        file.flush()
        yield Path(file.name).as_uri()


def _token(path: str) -> str:
    """Read the access token from a file, so that it can be shared with Prometheus.

    Raises UsageError if the file cannot be read or the token is too short.
    """
    try:
        token = read_text(path).strip()
    except OSError as error:
        raise UsageError(f"Cannot read --token-file {path}: {error.strerror}.") from None
    if len(token) < 16:
        raise UsageError(f"The token in --token-file {path} must be at least 16 characters long.")
    return token
