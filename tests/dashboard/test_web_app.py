"""Which requests the dashboard accepts, which commands it runs, and which pages it serves."""

from __future__ import annotations

import asyncio
import html
import json
import re
import sys
from types import SimpleNamespace
from typing import cast

import pytest
from starlette.requests import Request
from starlette.responses import Response

from faultline.cluster.faults.registry import KINDS
from faultline.dashboard import web_app
from faultline.dashboard.collector import Collector
from faultline.dashboard.dashboard_server import dashboard
from faultline.dashboard.web_app import Dashboard, reason_to_refuse, validate_command
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import ProgramName
from faultline_common.reporting.result import Listener
from provision.clusters.named_inventory import open_inventory

TOKEN = "a-token-of-some-length"
PAGE = {"host": "127.0.0.1:8787"}


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        (PAGE, ""),
        (PAGE | {"origin": "http://127.0.0.1:8787"}, ""),
        ({"host": "localhost", "origin": "http://localhost"}, ""),  # port 80
        (PAGE | {"origin": "http://evil.example"}, "Cross-origin"),
        (PAGE | {"origin": "http://127.0.0.1:9999"}, "Cross-origin"),
        (PAGE | {"origin": "null"}, "Cross-origin"),
        # In a DNS rebinding attack, another website's name resolves to 127.0.0.1.
        ({"host": "evil.example:8787"}, "127.0.0.1"),
        ({}, "127.0.0.1"),
        # The proxy of a codespace may or may not rewrite each header.
        ({"host": "mine-8787.example", "origin": "https://mine-8787.example"}, ""),
        ({"host": "mine-8787.example", "origin": "http://localhost:8787"}, ""),
        (PAGE | {"origin": "https://mine-8787.example"}, ""),
        (PAGE | {"origin": "https://mine-9999.example"}, "Cross-origin"),
        ({"host": "theirs-8787.example"}, "127.0.0.1"),
    ],
)
def test_a_request_is_accepted_only_from_the_dashboards_own_address(
    headers: dict[str, str], reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CODESPACE_NAME", "mine")
    monkeypatch.setenv("GITHUB_CODESPACES_PORT_FORWARDING_DOMAIN", "example")
    message = reason_to_refuse(headers, port=8787)
    assert reason in message
    assert bool(message) == bool(reason)


@pytest.mark.parametrize(
    ("typed", "expected"),
    [
        ("heal", ["heal"]),
        ("partition --isolate h1 --for 60", ["partition", "--isolate=h1", "--for=60"]),
        ("kill-worker --all --host=h1", ["kill-worker", "--all", "--host=h1"]),
        ("start-job --input --yes", None),
        ("start-job --input=--yes --input b", ["start-job", "--input=--yes", "--input=b"]),
        ("destroy --yes", None),
        ("heal destroy --yes", None),
        ("heal map-reduce --app /tmp/app.py", None),
        ("heal --only a -- destroy", None),
        ("heal --inventory other.toml", None),
        ("heal --al", None),
        ("", None),
    ],
)
def test_a_command_line_is_accepted_only_if_it_is_a_single_allowed_command(
    typed: str, expected: list[str] | None
) -> None:
    if expected is None:
        with pytest.raises(UsageError):
            validate_command(typed.split())
    else:
        assert sorted(validate_command(typed.split())) == sorted(expected)


def get_page(path: str) -> Response:
    """Ask for a page without a token. The dashboard has no cluster, so it cannot reveal one."""
    dashboard = Dashboard(cast(Collector, None), TOKEN, None, should_exit=lambda: True)
    request = Request({"type": "http", "path": path, "headers": [], "query_string": b""})
    return asyncio.run(dashboard.page(request))


@pytest.mark.parametrize("mode", [0o644, 0o640, 0o602])
def test_a_token_file_must_be_private(tmp_path, mode):
    inventory = tmp_path / "inventory.toml"
    inventory.write_text('[cluster]\nname = "token"\nconnection = "loopback"\nhosts = 1\n')
    token_file = tmp_path / "token"
    token_file.write_text(TOKEN)
    token_file.chmod(mode)

    with pytest.raises(UsageError, match=f"chmod 600 {token_file}"):
        dashboard(str(inventory), 0, str(token_file), Listener(), open_page=False)


def test_the_page_does_not_contain_the_token() -> None:
    assert TOKEN not in bytes(get_page("/").body).decode()


def test_the_page_lists_the_faults_in_their_usual_order() -> None:
    page = bytes(get_page("/").body).decode()
    (attribute,) = re.findall(r'data-faults="([^"]*)"', page)
    with_button = [name for name, kind in KINDS.items() if kind.has_button]
    assert list(json.loads(html.unescape(attribute))) == with_button


@pytest.mark.parametrize("path", ["/", "/index.html", "/page.js", "/style.css"])
def test_the_page_and_its_assets_have_security_headers(path: str) -> None:
    headers = get_page(path).headers
    assert headers["content-security-policy"].startswith("default-src 'self'")
    assert headers["referrer-policy"] == "no-referrer"


@pytest.fixture
def typed_faultline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ProgramName, "name", ProgramName.name)  # restores it afterwards
    monkeypatch.setattr(ProgramName, "hint", ProgramName.hint)
    ProgramName.called("faultline", ["heal"])


@pytest.mark.usefixtures("typed_faultline")
def test_a_commands_output_is_cut_with_a_mark_and_names_the_users_program(monkeypatch) -> None:
    output = b"x" * 3000 + b" caf\xe9.txt: Run `fab heal`."
    script = f"import os; os.write(1, {output!r})"
    monkeypatch.setattr(web_app, "PROGRAM", (sys.executable, "-c", script))
    dashboard = Dashboard(cast(Collector, None), TOKEN, None, should_exit=lambda: True)

    async def body():
        return {"type": "http.request", "body": b'{"run": "heal"}'}

    response = asyncio.run(dashboard.run(Request({"type": "http"}, body)))

    text = json.loads(bytes(response.body))["text"]
    assert text.startswith("...xxx")
    assert text.endswith(r"caf\xe9.txt: Run `faultline heal`.")


@pytest.mark.usefixtures("typed_faultline")
def test_an_update_names_the_users_program_and_has_the_points_that_the_page_missed() -> None:
    status = {"at": 3.5, "word": "caf\udce9", "problems": ["Run `fab heal`."]}
    collector = SimpleNamespace(points=[{"at": 1.5}, {"at": 2.5}, {"at": 3.5}])
    collector.snapshot = lambda: status
    collector.inventory = open_inventory(None, reaches_hosts=False)
    dashboard = Dashboard(cast(Collector, collector), TOKEN, None, should_exit=lambda: True)

    async def ask(shown_at: bytes) -> Response:
        request = Request({"type": "http", "headers": [(b"x-shown-at", shown_at)]})
        return await dashboard.update(request)

    async def check() -> None:
        async with dashboard.app.router.lifespan_context(dashboard.app):
            while (await ask(b"0")).status_code == 204:
                await asyncio.sleep(0.01)

            update = json.loads(bytes((await ask(b"1.5")).body))
            assert update["status"] == status | {"problems": ["Run `faultline heal`."]}
            assert update["missed_points"] == [{"at": 2.5}]
            assert (await ask(b"3.5")).status_code == 204
            assert (await ask(b"soon")).status_code == 400

    asyncio.run(asyncio.wait_for(check(), timeout=60))


@pytest.mark.parametrize("path", ["/redirect.html", "/web_app.py"])
def test_other_files_are_not_served(path: str) -> None:
    assert get_page(path).status_code == 404
