"""The dashboard web app, which serves the page, streams status updates and runs commands."""

from __future__ import annotations

import asyncio
import html
import json
import secrets
import shlex
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

from prometheus_client import CONTENT_TYPE_LATEST
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response, StreamingResponse
from starlette.routing import Route

from faultline.cluster.commands.option_types import flag
from faultline.cluster.dispatch.command_line import parse
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults import registry
from faultline.cluster.faults.kind import ANY, HOST
from faultline.dashboard import metrics
from faultline.dashboard.collector import SECONDS, Collector
from faultline.imports import PREAMBLE
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import ProgramName
from provision.inventory.units import listed

#: Commands run in a subprocess, so the page shows the same output as a terminal would.
PROGRAM = (sys.executable, "-P", "-c", f"{PREAMBLE} from faultline.__main__ import main; main()")
PAGE = Path(__file__).with_name("page")
KINDS = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
#: Buttons can only inject and heal faults, provision the hosts, start jobs and run read repair.
COMMANDS = (*registry.COMMANDS, "provision", "start-job", "read-repair")
#: The fault kinds, as sent to the page. Kinds with hitsAny get a button on every process.
FAULTS = {
    name: {key: getattr(kind, key) for key in ("effect", "ends", "lasts", "options", "names")}
    | {"hitsAny": kind.program == ANY}
    for name, kind in registry.KINDS.items()
}
#: Allow only same-origin resources, plus the inline styles that the charts need.
POLICY = "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:"
#: The maximum number of characters of command output to show on the page.
SHOWN = 2000
#: The maximum length of the word that the page can ask for, in characters.
WORD_LENGTH = 200
#: The names under which the dashboard can be reached.
LOCAL = ("127.0.0.1", "localhost", "[::1]")
Handler = Callable[[Request], Awaitable[Response]]


class Dashboard:
    """The dashboard web app for a single cluster.

    ``path`` is the inventory path given on the command line. ``should_exit`` returns True once the
    server is shutting down, at which point the event streams are closed.
    """

    def __init__(
        self, collector: Collector, token: str, path: str | None, should_exit: Callable[[], bool]
    ) -> None:
        self._collector, self._token, self._path = collector, token, path
        self._should_exit = should_exit
        self._updated = asyncio.Event()
        self._status: dict[str, Any] = {}
        self.app = Starlette(
            routes=[
                self._route("/", self.page),
                self._route("/{name}.{kind}", self.page),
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
        while True:
            self._status = await run_in_threadpool(self._collector.snapshot)
            self._updated.set()  # wakes every stream that is waiting now
            self._updated.clear()
            # Wake up just before the next second, when every host should have sent its snapshot.
            await asyncio.sleep(SECONDS - (time.time() + 0.1) % SECONDS)

    def _route(self, path: str, handler: Handler, method: str = "GET") -> Route:
        """Return a route that checks a request's token and origin before handling it."""

        async def checked(request: Request) -> Response:
            token = request.headers.get("x-token") or request.query_params.get("token", "")
            if reason := refusal(self._token, token, request.headers):
                return PlainTextResponse(f"{reason}\n", 403)
            return await handler(request)

        return Route(path, checked, methods=[method])

    async def page(self, request: Request) -> Response:
        """Serve the page or one of its static assets."""
        name = request.url.path.strip("/") or "index.html"
        if name == "plotly.js":
            return Response(_plotly(), media_type=KINDS[".js"])
        file = PAGE / name
        if file.name not in {path.name for path in PAGE.iterdir()}:
            return PlainTextResponse("Page not found.\n", 404)
        # Asset requests need the token too, so insert it into the HTML.
        text = file.read_text()
        if file.suffix == ".html":
            # Show buttons only for the host-level faults that this cluster supports.
            faults = FAULTS | {
                name: FAULTS[name] | {"hitsHost": not kind.refusal(self._collector.inventory)}
                for name, kind in registry.KINDS.items()
                if kind.program == HOST
            }
            text = text.replace("FAULTS", html.escape(json.dumps(faults)))
            text = text.replace("TOKEN", quote(self._token, safe=""))
            text = text.replace("PROGRAM", ProgramName.name)
        headers = {"content-security-policy": POLICY, "referrer-policy": "no-referrer"}
        return Response(text, media_type=KINDS[file.suffix], headers=headers)

    async def events(self, _: Request) -> Response:
        async def stream() -> AsyncIterator[str]:
            yield f"event: points\ndata: {json.dumps(list(self._collector.points))}\n\n"
            while not self._should_exit():
                self._collector.viewed_at = time.monotonic()
                await self._updated.wait()
                yield f"data: {json.dumps(self._status)}\n\n"

        headers = {"cache-control": "no-store"}
        return StreamingResponse(stream(), media_type="text/event-stream", headers=headers)

    async def metrics(self, _: Request) -> Response:
        text = await run_in_threadpool(metrics.text, self._collector.snapshot)
        return Response(text, media_type=CONTENT_TYPE_LATEST)

    async def word(self, request: Request) -> Response:
        """Choose the word to count on each replica, for all viewers.

        The request body is the word in UTF-8. An empty body selects a frequent word.
        """
        word = (await request.body()).decode(errors="replace")
        if len(word) > WORD_LENGTH:
            return PlainTextResponse(f"The word must be at most {WORD_LENGTH} characters.\n", 400)
        self._collector.chosen_word = word or None
        return Response(status_code=204)

    async def run(self, request: Request) -> Response:
        """Run a command and respond with its exit code and output.

        The request body is {"run": COMMAND}, where COMMAND omits the leading `fab`. The response is
        {"code": EXIT_CODE, "text": OUTPUT}.
        """
        try:
            words = allowed(shlex.split((await request.json())["run"]))
        except (ValueError, KeyError, TypeError, AttributeError):
            message = 'The request body must be JSON of the form {"run": "COMMAND"}.'
            return JSONResponse({"code": 2, "text": message}, 400)
        except UsageError as error:
            return JSONResponse({"code": 2, "text": str(error)}, 400)
        words += [f"--inventory={self._path}"] if self._path else []
        process = await asyncio.create_subprocess_exec(
            *PROGRAM,
            *words,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        out, _ = await process.communicate()
        return JSONResponse({"code": process.returncode, "text": out.decode()[-SHOWN:]})


def allowed(words: list[str]) -> list[str]:
    """Validate a command sent by the page and normalize its options to `--name=value`.

    Raises UsageError unless ``words`` is a single command from COMMANDS with valid options.
    """
    if not words or words[0] not in COMMANDS:
        raise UsageError(f"The dashboard can only run these commands: {', '.join(COMMANDS)}.")
    command, options = parse(words, CoreCluster.commands())
    return [command.name] + [
        flag(command.parameters[name]) + ("" if value is True else f"={item}")
        for name, value in command.checked(options).items()  # rejects --inventory and --json
        for item in listed(value, None)
    ]


@cache
def _plotly() -> str:
    from plotly.offline import get_plotlyjs  # type: ignore[import-untyped]  # noqa: PLC0415

    text: str = get_plotlyjs()
    return text


def refusal(token: str, request_token: str, headers: Mapping[str, str]) -> str:
    """Return the reason for rejecting a request, or an empty string if it is allowed.

    The server only listens on loopback, but any website open in the same browser could reach it
    through a domain that resolves to 127.0.0.1 (DNS rebinding). The Host header must therefore be a
    local name.
    """
    host = headers.get("host", "")
    if host.rpartition(":")[0] not in LOCAL:
        return "The dashboard is only available at 127.0.0.1 or localhost."
    origin = headers.get("origin")
    if origin is not None and urlsplit(origin).netloc != host:
        return "Cross-origin requests are not allowed."
    if not secrets.compare_digest(request_token.encode(), token.encode()):
        return "The token is missing or incorrect. Open the URL printed by `fab dashboard`."
    return ""
