"""No option is silently ignored: it takes effect, is refused or causes a warning."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import toml

from faultline.all_commands import COMMANDS
from faultline.cluster.commands import result_copies
from faultline.cluster.commands.command import Commands
from faultline.cluster.dispatch.command_line import parse
from faultline.cluster.jobs.job_lookup import JobError
from faultline.cluster.jobs.options.job_request import JobRequest, job_request
from faultline.cluster.jobs.options.option_conflicts import require_same_job, warn_of_ignored
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener, Result
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from wc.jobs.spec import JobSpec

HOSTS = ("h1", "h2", "h3")
SPEC = JobSpec("j", "/in/*", "whitespace", "strict", 1000, 1, HOSTS, True, 1.0, publish=100_000)


@pytest.fixture
def inventory(tmp_path: Path) -> Inventory:
    settings = {
        "cluster": {"name": "lab", "connection": "ssh", "known_hosts": "known_hosts"},
        "workers": {"per_host": 2, "write_quorum": 1},
        "job": {"shared_files": True},
        "hosts": [{"name": name, "address": f"198.18.0.{name[1]}"} for name in HOSTS],
    }
    (tmp_path / "known_hosts").touch()
    (tmp_path / "inventory.toml").write_text(toml.dumps(settings))
    return load(tmp_path / "inventory.toml")


def warnings_of(request: JobRequest, spec: JobSpec) -> list[str]:
    require_same_job(request, spec)
    warn_of_ignored(request, spec, (listener := Listener()).warn)
    return listener.warnings


@pytest.mark.parametrize("inputs", [[], ["/in/*"]])
@pytest.mark.parametrize(
    ("options", "setting"),
    [
        ({"tokenizer": "letters"}, "--tokenizer whitespace"),
        ({"encoding_errors": "replace"}, "--encoding-errors strict"),
        ({"publish": "all"}, "--publish auto"),
        ({"repair": "manual"}, "--repair auto"),
        ({"write_quorum": 3}, "--write-quorum 1"),
        ({"local": True}, "shared files"),
    ],
)
def test_an_option_is_refused_if_it_conflicts_with_the_existing_job(
    inventory: Inventory, inputs: list[str], options: dict[str, Any], setting: str
) -> None:
    with pytest.raises(JobError, match=setting):
        require_same_job(job_request(inventory, inputs, name="j", **options), SPEC)


def test_the_column_option_is_refused_for_an_existing_plain_text_job(inventory: Inventory) -> None:
    with pytest.raises(JobError, match="no --column"):
        require_same_job(job_request(inventory, [], name="j", column="text"), SPEC)


def test_a_job_that_counts_a_field_is_not_the_same_as_one_that_counts_plain_text(
    inventory: Inventory,
) -> None:
    field, text = (job_request(inventory, ["/in/*"], name="j", column=c) for c in ("text", None))
    require_same_job(field, replace(SPEC, by_field=True))
    with pytest.raises(JobError, match="no --column"):
        require_same_job(field, SPEC)
    with pytest.raises(JobError, match="--column text"):
        require_same_job(text, replace(SPEC, by_field=True))


def test_performance_options_cause_a_warning_if_the_job_already_exists(
    inventory: Inventory,
) -> None:
    request = job_request(inventory, [], name="j", split_size="1MB", no_speculation=True, workers=1)
    options = [warning.split()[1] for warning in warnings_of(request, SPEC)]
    assert options == ["--split-size", "--no-speculation", "--workers"]


def test_options_cause_no_warning_if_they_match_the_existing_job(inventory: Inventory) -> None:
    spec = replace(SPEC, tokenizer="letters", errors="replace")
    assert not warnings_of(job_request(inventory, [], name="j"), spec)
    same = job_request(
        inventory, ["/in/*"], name="j", tokenizer="letters", encoding_errors="replace",
        split_size=1000, write_quorum=1, workers=6, publish="auto", commit="delta", repair="auto",
    )  # fmt: skip
    assert not warnings_of(same, spec)


@pytest.mark.parametrize(
    ("line", "operation", "ignored"),
    [
        ("start-job --name j --no-wait --top 3", "cluster.jobs.start_job.start_job", "--top"),
        ("start-job --name j --no-wait --top 0", "cluster.jobs.start_job.start_job", ""),
        ("stream --input /a --rate 1 --no-wait --top 3", "cluster.jobs.run_stream.stream", "--top"),
        (
            "stream --input /a --rate max --loop --name j --top 3 --no-wait --window 1",
            "cluster.jobs.run_stream.highest_rate",
            "--name --top --no-wait --window",
        ),
        ("status --every 5", "cluster.observe.show_status.status", "--every"),
        ("windows --limit 21", "cluster.jobs.stream_windows.windows", "--limit"),
        ("skew-clock --off --seed 1", "cluster.faults.kinds.clock_faults.skew_clock", "--seed"),
        ("kill-redis --primary --seed 1", "cluster.faults.kinds.kill.kill", "--seed"),
        ("crash-worker --off --for 5", "cluster.faults.kinds.crash.crash_worker", "--for"),
        ("fill-disk --off --seed 1", "cluster.faults.kinds.disk_faults.fill_disk", "--seed"),
        (
            "chaos --replay a --seed 1 --interval 2",
            "testing.chaos.chaos_and_check.chaos",
            "--seed --interval",
        ),
        ("grade a --csv", "course.grader.grade_command.grade", "--csv"),
        ("grade a --no-sandbox --jobs 2", "course.grader.grade_command.grade", "--jobs"),
    ],
)
def test_a_harmless_option_causes_a_warning_if_it_is_ignored(
    inventory: Inventory, monkeypatch: pytest.MonkeyPatch, line: str, operation: str, ignored: str
) -> None:
    monkeypatch.setattr(Commands, "_open", lambda _: inventory)
    monkeypatch.setattr(f"faultline.{operation}", lambda *_, **__: Result({}))
    monkeypatch.delenv(result_copies.VARIABLE)  # the stub's result does not match any type
    command, options = parse(line.split(), COMMANDS)
    command.run(None, command.validate_options(options), listener := Listener())
    assert [warning.split()[1] for warning in listener.warnings] == ignored.split()


def test_fab_kill_redis_refuses_incompatible_flags() -> None:
    with pytest.raises(UsageError, match="--off and --primary"):
        COMMANDS["kill-redis"].run(None, {"off": True, "primary": True}, Listener())


@pytest.mark.parametrize(
    "options",
    [
        "--schedule lab1 --duration 1h",
        "--schedule lab1 --workload map-reduce",
        "--schedule lab1 --faults partition",
        "--workload none --input /a",
    ],
)
def test_fab_chaos_refuses_conflicting_options(
    inventory: Inventory, monkeypatch: pytest.MonkeyPatch, options: str
) -> None:
    monkeypatch.setattr(Commands, "_open", lambda _: inventory)
    monkeypatch.delattr(
        "faultline.testing.chaos.chaos_and_check.word_count"
    )  # never run a real trial
    command, given = parse(["chaos", *options.split()], COMMANDS)
    with pytest.raises(UsageError, match=f"^{options.split()[2]} (does not match|cannot be used)"):
        command.run(None, given, Listener())
