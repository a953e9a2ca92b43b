"""The inventory's [solution] table, the files that hosts get, and the choice of experiments."""

import io
import runpy
import shutil
import tarfile
from dataclasses import replace

import pytest

from faultline.course import lab_contract
from faultline.course.experiments import report_pages, run_and_report
from faultline.course.experiments.experiment_runner import Plan, answers_question
from faultline.course.experiments.model import all_experiments
from faultline.course.experiments.subject import current_subject
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from provision.host.facts import Facts
from provision.host.operations import PreconditionError
from provision.host.programs.solution_files import code
from provision.host.roles import user_programs_role
from provision.host.roles.host_context import HostContext
from provision.inventory.inventory_file import InventoryError, load
from provision.inventory.solution_programs import with_solution
from provision.software.course_packages import course_packages
from provision.software.wheels import WheelError
from tests.course.experiments.test_report_pages import CRASHES
from tests.support.netns import CHECKOUT


@pytest.fixture
def starter(tmp_path, monkeypatch):
    shutil.copytree(CHECKOUT / "labs/starter", tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("FAULTLINE_INVENTORY", raising=False)
    return tmp_path / "inventory.toml"


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("lab = 1", "", "lab is missing"),
        ("lab = 1", "lab = 6", "between 1 and 5"),
        ("lab = 1", "lab = 1\n[redis]\nport = 7000", "port does not apply to a solution"),
        ("[cluster]", "[cluster]\ncounting = true", "counting does not apply"),
        ("[cluster]", '[cluster]\nconnection = "ssh"', "only runs on this machine"),
        ("lab = 1", 'lab = 1\n[[programs]]\nname = "driver"\ncommand = "x"', "is reserved"),
    ],
)
def test_settings_that_a_solution_cannot_honor_are_refused(starter, old, new, message):
    starter.write_text(starter.read_text().replace(old, new))
    with pytest.raises(InventoryError, match=message):
        load(starter)


def packages_on_first_host(path, python):
    inventory = with_solution(load(path))
    context = HostContext(inventory, inventory.hosts[0], passwords={}, is_new_cluster=True)
    return user_programs_role.UserProgramsRole(context).packages(Facts(python=python))


@pytest.mark.parametrize("python", [(3, 11, 9), (3, 15, 0)])
@pytest.mark.parametrize(
    ("setting", "own_packages"),
    [("", None), ("pip = []", ("redis",)), ('pip = ["polars"]', ("polars", "redis"))],
)
def test_hosts_get_the_graders_packages_for_their_python_unless_pip_is_set(
    starter, monkeypatch, python, setting, own_packages
):
    monkeypatch.setattr(Facts, "bundle", lambda _facts, pip: pip)
    starter.write_text(starter.read_text() + setting)

    expected = own_packages or course_packages(python)
    programs = ("driver", "worker-0", "worker-1")
    assert packages_on_first_host(starter, python) == dict.fromkeys(programs, expected)


def test_an_unavailable_package_is_reported_as_a_setting_of_the_solution(starter, monkeypatch):
    def fail(_facts, _pip):
        raise WheelError("There is no wheel.")

    monkeypatch.setattr(Facts, "bundle", fail)
    with pytest.raises(PreconditionError, match=r"^\[solution\] pip = .*pandas.*no wheel"):
        packages_on_first_host(starter, (3, 15, 0))


def test_hosts_get_the_code_but_not_data_results_or_environments(starter):
    ignored = ("data/a.csv", "report/a.json", ".venv/a.py", "venv/pyvenv.cfg", "venv/bin/a.py")
    shipped = ("helpers/words.py", "dictionary.txt", "data/stop.csv")
    starter.write_text(starter.read_text() + 'files = ["data/stop.csv"]\n')
    starter.with_name("book.txt").write_text("word " * 300_000)
    for name in (*shipped, *ignored):
        (starter.parent / name).parent.mkdir(parents=True, exist_ok=True)
        (starter.parent / name).touch()
    with tarfile.open(fileobj=io.BytesIO(code(load(starter)))) as tar:
        names = set(tar.getnames())
    assert {"worker.py", "mylib.lua", "config.json", *shipped} <= names
    assert names.isdisjoint(("book.txt", *ignored))

    starter.with_name("worker.py").unlink()
    with pytest.raises(UsageError, match=r"no worker\.py"):
        code(load(starter))


@pytest.mark.parametrize(
    ("text", "message"), [('{"COUNT": "total",}', "line 1 column"), ("[]", "a JSON object")]
)
def test_an_unreadable_config_is_refused_instead_of_being_replaced(starter, text, message):
    starter.with_name("config.json").write_text(text)
    with pytest.raises(UsageError, match=rf"config\.json.*{message}"):
        code(load(starter))


def test_a_computed_setting_is_kept_and_a_missing_one_gets_its_default(tmp_path):
    constants = tmp_path / "constants.py"
    constants.write_text("CHECKPOINT_INTERVAL = 2 * 60")
    settings = lab_contract.Settings("*.csv", files=1, normal_workers=1)
    lab_contract.configure(tmp_path, settings, keep=("CHECKPOINT_INTERVAL", "LOGFILE"))

    values = runpy.run_path(str(constants))
    assert values["CHECKPOINT_INTERVAL"] == 120
    assert values["LOGFILE"] == lab_contract.LOG_FILE


def test_every_question_is_either_measured_or_skipped_with_a_reason(starter):
    measured = current_subject()
    skipped = {one.name: reason for one, reason in measured.skipped.items()}
    assert sorted([*measured.experiments, *skipped]) == sorted(all_experiments())
    assert skipped["partitions"] == "It needs a solution of lab 5."
    assert "contract" in skipped["leases"]
    with pytest.raises(UsageError, match="needs a solution of lab 5"):
        run_and_report.report(Plan(starter.parent, True, 1, 1), Listener(), 5)
    page = "\n".join(report_pages.markdown([CRASHES], ["Why? Because."]))
    assert "## Skipped questions\n\n- Why? Because." in page


def test_results_are_not_reused_after_an_edit(starter):
    before = current_subject().experiments["crashes"]
    result = replace(CRASHES, question=before.question, code=before.code)
    for name in ("notes.txt", "verdict.json"):
        starter.with_name(name).write_text("not code")
    assert answers_question(result, current_subject().experiments["crashes"])
    starter.with_name("mrds.py").write_text("# edited")
    assert not answers_question(result, current_subject().experiments["crashes"])
