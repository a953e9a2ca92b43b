"""The dashboard web app, which serves the page, reports the status and runs commands."""

from __future__ import annotations

import asyncio
import json
import os
import re
import secrets
import shlex
import socket
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, closing
from functools import cache
from pathlib import Path
from typing import TypedDict
from urllib.parse import unquote, urlsplit

import uvicorn
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route

from faultline.cluster.commands.option_types import flag
from faultline.cluster.dispatch.command_line import parse
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults import registry
from faultline.cluster.faults.kind import ANY, HOST, Kind
from faultline.cluster.faults.kinds import custom
from faultline.dashboard import metrics, page_templates
from faultline.dashboard.collector import INTERVAL_SECONDS, Collector
from faultline.dashboard.dashboard_status import ChartPoint, DashboardStatus
from faultline.imports import PREAMBLE
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import ProgramName, with_program_name
from provision.inventory.schema import Inventory
from provision.inventory.units import listed

#: Commands run in a subprocess, so the page shows the same output as a terminal would.
PROGRAM = (sys.executable, "-P", "-c", f"{PREAMBLE} from faultline.__main__ import main; main()")
#: The page's scripts and style sheet.
ASSETS = Path(__file__).with_name("page")
MEDIA_TYPES = {".css": "text/css", ".js": "text/javascript"}
#: Buttons can only inject and heal faults, provision the hosts, start jobs and run read repair.
ALLOWED_COMMANDS = (*registry.COMMANDS, "provision", "start-job", "read-repair")
#: Allow only same-origin resources, plus the inline styles that the charts need.
SECURITY_POLICY = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:"
PAGE_HEADERS = {"content-security-policy": SECURITY_POLICY, "referrer-policy": "no-referrer"}
NO_CACHING = {"cache-control": "no-store"}
#: The maximum number of characters of command output to show on the page.
MAX_OUTPUT_LENGTH = 2000
#: The maximum length of the word that the page can ask for, in characters.
MAX_WORD_LENGTH = 200
#: The names under which the dashboard can be reached.
LOCAL_NAMES = ("127.0.0.1", "localhost", "[::1]")
#: How long before each full second to update the page. Every host should have reported by then.
POLL_LEAD_SECONDS = 0.1
#: How long to wait for open connections to finish at shutdown.
SHUTDOWN_SECONDS = 5
Handler = Callable[[Request], Awaitable[Response]]


class FaultButton(TypedDict):
    """A kind of fault, as it is sent to the page. See `Kind` for the first six keys."""

    command: str
    process: str
    ends: str
    lasts: bool
    options: str
    names: list[str]
    #: True if every process gets a button for this fault.
    hitsAny: bool
    isCustom: bool


class Update(TypedDict):
    """What the page needs in order to show a new status."""

    status: DashboardStatus
    #: The chart points between the status that the page is showing and this one.
    missed_points: list[ChartPoint]
    #: The faults that every host gets a button for.
    host_faults: list[str]
    #: The user's own faults. Each has a button on its program.
    custom_faults: list[FaultButton]


def fault_button(kind: Kind) -> FaultButton:
    return FaultButton(
        command=kind.command,
        process=kind.process,
        ends=kind.ends,
        lasts=kind.lasts,
        options=kind.options,
        names=kind.names,
        hitsAny=kind.program == ANY and not kind.process,
        isCustom=kind.is_custom,
    )


FAULTS = {name: fault_button(kind) for name, kind in registry.KINDS.items() if kind.has_button}


def _host_faults(inventory: Inventory) -> list[str]:
    """Return the names of the faults that affect a whole host, and that this cluster supports."""
    return [
        name
        for name, kind in registry.KINDS.items()
        if kind.has_button and kind.program == HOST and not kind.refusal(inventory)
    ]


def serve(
    server_socket: socket.socket, inventory: Inventory, inventory_path: str | None, token: str
) -> None:
    """Monitor a cluster, and serve its dashboard on a listening socket until interrupted."""

    def should_exit() -> bool:
        return server.should_exit  # the server is created below, because it needs the app

    collector = Collector(inventory)
    dashboard = Dashboard(collector, token, inventory_path, should_exit)
    config = uvicorn.Config(
        dashboard.app,
        ws="none",  # or uvicorn would import whichever WebSocket library happens to be installed
        log_level="warning",
        timeout_graceful_shutdown=SHUTDOWN_SECONDS,
    )
    server = uvicorn.Server(config)

    with closing(collector):
        collector.start()
        server.run(sockets=[server_socket])


class Dashboard:
    """The dashboard web app for a single cluster.

    ``inventory_path`` is the path given on the command line. ``should_exit`` returns True once the
    server is shutting down, at which point the event streams are closed.
    """

    def __init__(
        self,
        collector: Collector,
        token: str,
        inventory_path: str | None,
        should_exit: Callable[[], bool],
    ) -> None:
        self._collector = collector
        self._token = token
        self._inventory_path = inventory_path
        self._should_exit = should_exit
        self._status: DashboardStatus | None = None
        self._updated = asyncio.Event()
        self.app = Starlette(
            routes=[
                self._route("/", self.page, needs_token=False),
                self._route("/{name}.{kind}", self.page, needs_token=False),
                self._route("/update", self.update),
                self._route("/events", self.events),
                self._route("/metrics", self.metrics),
                self._route("/run", self.run, "POST"),
                self._route("/word", self.word, "POST"),
            ],
            lifespan=self._lifespan,
        )

    @asynccontextmanager
    async def _lifespan(self, _: Starlette) -> AsyncIterator[None]:
        polling = asyncio.create_task(self._poll())
        try:
            yield
        finally:
            polling.cancel()

    async def _poll(self) -> None:
        """Update the status once per second, and wake the event streams to send it."""
        while True:
            self._status = await run_in_threadpool(self._collector.snapshot)
            self._updated.set()  # wakes every stream that is waiting now
            self._updated.clear()

            seconds_into_interval = (time.time() + POLL_LEAD_SECONDS) % INTERVAL_SECONDS
            await asyncio.sleep(INTERVAL_SECONDS - seconds_into_interval)

    def _route(
        self, path: str, handler: Handler, method: str = "GET", *, needs_token: bool = True
    ) -> Route:
        """Return a route that checks a request's origin and token before handling it."""

        async def check_and_handle(request: Request) -> Response:
            _, port = request.scope["server"]
            if reason := reason_to_refuse(request.headers, port):
                return PlainTextResponse(f"{reason}\n", status_code=403)

            if needs_token and not self._has_token(request):
                reason = with_program_name(
                    "The token is missing or incorrect. Open the URL printed by `fab dashboard`."
                )
                return PlainTextResponse(f"{reason}\n", status_code=403)

            try:
                return await handler(request)
            except ClientDisconnect:  # the client left before it had sent the whole body
                return Response(status_code=400)

        return Route(path, check_and_handle, methods=[method])

    def _has_token(self, request: Request) -> bool:
        # The page percent-encodes the token, because a header cannot hold every character.
        token = (
            unquote(request.headers.get("x-encoded-token", ""))
            or request.headers.get("x-token")
            or request.query_params.get("token", "")
        )
        return secrets.compare_digest(token.encode(), self._token.encode())

    async def page(self, request: Request) -> Response:
        """Serve the page or one of its static assets.

        These are served without the token, so that the page can ask for it. They must therefore
        say nothing about the cluster.
        """
        name = request.url.path.strip("/") or "index.html"
        if name == "index.html":
            page = page_templates.render(
                "index.html",
                program=ProgramName.name,
                faults_json=json.dumps(FAULTS),  # Jinja's tojson would sort the buttons by name
            )
            status_code = 200 if self._has_token(request) else 403
            return HTMLResponse(page, status_code, headers=PAGE_HEADERS)
        if name == "plotly.js":
            return Response(_plotly_source(), media_type=MEDIA_TYPES[".js"])

        if name not in {path.name for path in ASSETS.iterdir()}:
            return PlainTextResponse("Page not found.\n", status_code=404)

        file = ASSETS / name
        return Response(file.read_text(), media_type=MEDIA_TYPES[file.suffix], headers=PAGE_HEADERS)

    async def update(self, request: Request) -> Response:
        """Respond with an `Update`, or with 204 if the page already shows the latest status.

        The X-Shown-At header is the time of the status that the page is showing, if there is one.

        Never wait for a new status here. A browser opens at most six connections to a server, and
        shares them among all tabs and the pages in its back/forward cache. If each page kept one
        open, the seventh would not load.
        """
        try:
            shown_at = float(request.headers.get("x-shown-at", 0))
        except ValueError:
            return PlainTextResponse("X-Shown-At must be a number.\n", status_code=400)

        self._collector.viewed_at = time.monotonic()
        status = self._status
        if status is None or status["at"] == shown_at:
            return Response(status_code=204, headers=NO_CACHING)

        points = list(self._collector.points)  # another thread keeps appending
        missed_points = [point for point in points if shown_at < point["at"] < status["at"]]
        inventory = self._collector.inventory
        update = Update(
            status=status,
            missed_points=missed_points,
            host_faults=_host_faults(inventory),
            custom_faults=[fault_button(custom.kind_of(fault)) for fault in inventory.faults],
        )
        return Response(_encode(update), media_type="application/json", headers=NO_CACHING)

    async def events(self, request: Request) -> Response:
        """Stream server-sent events: first the charts' points so far, and then each new status.

        This is for other programs. The page uses `update`, which does not occupy a connection.
        """

        async def stream() -> AsyncIterator[str]:
            yield f"event: points\ndata: {_encode(list(self._collector.points))}\n\n"
            while not self._should_exit():
                self._collector.viewed_at = time.monotonic()
                await self._updated.wait()
                yield f"data: {_encode(self._status)}\n\n"

        # An endless response to HEAD would block the client's next request on this connection.
        if request.method == "HEAD":
            return StreamingResponse([], media_type="text/event-stream", headers=NO_CACHING)
        return StreamingResponse(stream(), media_type="text/event-stream", headers=NO_CACHING)

    async def metrics(self, _: Request) -> Response:
        text = await run_in_threadpool(metrics.text, self._collector.snapshot)
        return Response(text, media_type=CONTENT_TYPE_LATEST)

    async def word(self, request: Request) -> Response:
        """Choose the word to count on each replica, for all viewers.

        The request body is the word in UTF-8. An empty body selects a frequent word.
        """
        word = (await request.body()).decode(errors="replace")
        if len(word) > MAX_WORD_LENGTH:
            message = f"The word must be at most {MAX_WORD_LENGTH} characters.\n"
            return PlainTextResponse(message, status_code=400)

        self._collector.chosen_word = word or None
        return Response(status_code=204)

    async def run(self, request: Request) -> Response:
        """Run a command and respond with its exit code and output.

        The request body is {"run": COMMAND}, where COMMAND omits the leading `fab`. The response is
        {"code": EXIT_CODE, "text": OUTPUT}.
        """
        try:
            body = await request.json()
            arguments = validate_command(shlex.split(body["run"]))
        except ValueError, KeyError, TypeError, AttributeError:
            return _usage_error('The request body must be JSON of the form {"run": "COMMAND"}.')
        except UsageError as error:
            return _usage_error(str(error))

        if self._inventory_path:
            arguments.append(f"--inventory={self._inventory_path}")

        process = await asyncio.create_subprocess_exec(
            *PROGRAM,
            *arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
        return _command_result(await process.wait(), output.decode(errors="backslashreplace"))


def _encode(value: object) -> str:
    """Return JSON whose suggested commands name the program that the user typed.

    Unlike Starlette's JSONResponse, this accepts an unpaired surrogate in a word or a file name.
    """
    return with_program_name(json.dumps(value))


def _command_result(exit_code: int, output: str, status_code: int = 200) -> Response:
    if len(output) > MAX_OUTPUT_LENGTH:
        output = f"...{output[-MAX_OUTPUT_LENGTH:]}"
    body = _encode({"code": exit_code, "text": output})
    return Response(body, status_code, media_type="application/json")


def _usage_error(message: str) -> Response:
    """Refuse to run a command, with the exit code that `fab` has for a usage error."""
    return _command_result(2, message, status_code=400)


def validate_command(words: list[str]) -> list[str]:
    """Validate a command sent by the page, and return it with its options as `--name=value`.

    Raises UsageError unless ``words`` is a single one of ALLOWED_COMMANDS with valid options.
    """
    if not words or words[0] not in ALLOWED_COMMANDS:
        names = ", ".join(ALLOWED_COMMANDS)
        raise UsageError(f"The dashboard can only run these commands: {names}.")

    command, raw_options = parse(words, CoreCluster.commands())
    options = command.validate_options(raw_options)  # rejects --inventory and --json

    arguments = [command.name]
    for name, value in options.items():
        option = flag(command.parameters[name])
        if value is True:
            arguments.append(option)
        else:  # an option that was repeated has several values
            arguments += [f"{option}={item}" for item in listed(value, separator=None)]
    return arguments


@cache
def _plotly_source() -> str:
    from plotly.offline import get_plotlyjs  # type: ignore[import-untyped]  # noqa: PLC0415

    source: str = get_plotlyjs()
    return source


def reason_to_refuse(headers: Mapping[str, str], port: int) -> str:
    """Return the reason for rejecting a request's host or origin, or "" if both are allowed.

    The server only listens on loopback, but any website open in the same browser could reach it
    through a domain that resolves to 127.0.0.1 (DNS rebinding). The Host header must therefore be a
    local name, or the name under which Codespaces forwards ``port``.
    """
    codespace_hosts = _codespace_hosts(port)

    host = headers.get("host", "")
    hostname = re.sub(r":\d+$", "", host)
    if hostname not in LOCAL_NAMES and host not in codespace_hosts:
        return "The dashboard is only available at 127.0.0.1 or localhost."

    origin = headers.get("origin")
    if origin is not None and urlsplit(origin).netloc not in (host, *codespace_hosts):
        return "Cross-origin requests are not allowed."
    return ""


def _codespace_hosts(port: int) -> list[str]:
    """Return the two addresses of a port that Codespaces forwards, or none outside a codespace.

    The proxy may replace the public address with the local one in the Host header, in the Origin
    header, or in both.
    """
    codespace = os.environ.get("CODESPACE_NAME")
    domain = os.environ.get("GITHUB_CODESPACES_PORT_FORWARDING_DOMAIN")
    if not codespace or not domain:
        return []
    return [f"{codespace}-{port}.{domain}", f"localhost:{port}"]
