"""Serve the dashboard."""

from __future__ import annotations

import secrets
import shlex
import socket
import stat
import tempfile
import webbrowser
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TypedDict
from urllib.parse import quote

from faultline_common.reporting.exit_codes import CommandError, UsageError
from faultline_common.reporting.result import Listener, Result
from provision import own_namespaces
from provision.clusters.named_inventory import open_inventory
from provision.connect.factory import capabilities
from provision.files.text_files import read_text
from provision.inventory.schema import Inventory
from provision.inventory.units import TextOption
from provision.software.extras import install_command

#: The minimum length of a token that the user provides, in characters.
MIN_TOKEN_LENGTH = 16


class DashboardAddress(TypedDict):
    """Where the dashboard is served."""

    #: The dashboard's URL, including its access token.
    address: str


def dashboard(
    inventory_path: TextOption,
    port: int,
    token_file: TextOption,
    listener: Listener,
    *,
    open_page: bool,
) -> Result[DashboardAddress]:
    """Serve the dashboard until the user presses Ctrl-C."""
    # Reaching the hosts can make this process root in a user namespace, and browsers refuse to run
    # as root. If there is a page to open, the namespace is therefore only entered afterwards.
    inventory = open_inventory(inventory_path, reaches_hosts=not open_page)
    if open_page and capabilities(inventory).has_namespace:
        own_namespaces.require()

    token = _read_token(token_file) if token_file else secrets.token_urlsafe(16)
    serve = _import_web_app()

    server_socket = _listen(port)
    address = _address(server_socket, token)
    result = Result(DashboardAddress(address=address))
    listener.show(result)
    listener.say(f"{address}\nPress Ctrl-C to stop the dashboard.")

    with suppress(KeyboardInterrupt), _redirect_page(address) as page:
        if open_page:
            if not webbrowser.open(page):
                listener.warn("Cannot launch a browser. Open the URL manually.")
            inventory = open_inventory(inventory_path, reaches_hosts=True)
        serve(server_socket, inventory, inventory_path, token)
    return result


def _import_web_app() -> Callable[[socket.socket, Inventory, TextOption, str], None]:
    """Return `web_app.serve`. It is slow to import, so call this after validating the options.

    Raises CommandError if a package that it needs is not installed.
    """
    try:
        from faultline.dashboard.web_app import serve  # noqa: PLC0415
    except ModuleNotFoundError as error:
        raise CommandError(
            f"{error.name} is not installed. Run `{install_command('control')}` to install it."
        ) from None
    return serve


def _listen(port: int) -> socket.socket:
    """Return a socket that listens on loopback. Raises UsageError if the port is unavailable."""
    server_socket = socket.socket()
    server_socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    try:
        server_socket.bind(("127.0.0.1", port))
        server_socket.listen()  # Queue requests that arrive before the server is ready.
    except OSError as error:
        raise UsageError(
            f"Cannot listen on port {port}: {error.strerror}. Use --port 0 to pick a free port."
        ) from None
    return server_socket


def _address(server_socket: socket.socket, token: str) -> str:
    _, port = server_socket.getsockname()
    return f"http://127.0.0.1:{port}/?token={quote(token, safe='')}"


@contextmanager
def _redirect_page(address: str) -> Iterator[str]:
    """Yield the URL of a private temporary file that redirects to ``address``.

    This keeps the token off the browser's command line, which is visible to every local user.
    """
    from faultline.dashboard import page_templates  # noqa: PLC0415 - jinja2 is slow to import

    with tempfile.NamedTemporaryFile("w", prefix="faultline-", suffix=".html") as file:
        file.write(page_templates.render("redirect.html", address=address))
        file.flush()
        yield Path(file.name).as_uri()


def _read_token(path: str) -> str:
    """Read the access token from a file, so that it can be shared with Prometheus.

    Raises UsageError if the file is unreadable or not private, or the token is too short.
    """
    try:
        token = read_text(path).strip()
        mode = Path(path).stat().st_mode
    except OSError as error:
        raise UsageError(f"Cannot read --token-file {path}: {error.strerror}.") from None

    if stat.S_ISREG(mode) and mode & (stat.S_IRWXG | stat.S_IRWXO):
        raise UsageError(
            f"Other users can access --token-file {path}, and could use its token to break the"
            f" cluster. Run `chmod 600 {shlex.quote(path)}`."
        )
    if len(token) < MIN_TOKEN_LENGTH:
        raise UsageError(
            f"The token in --token-file {path} must be at least {MIN_TOKEN_LENGTH} characters long."
        )
    return token
