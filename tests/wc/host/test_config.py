"""Loading wc.json, and checking that its format matches this version."""

from pathlib import Path

import pytest

from tests.wc.support.host_config import load_config
from wc.__main__ import main
from wc.host import config
from wc.host.config import ConfigError, ReplicaAddress


def test_settings_are_loaded_as_typed_values(tmp_path):
    loaded = load_config(tmp_path)
    assert loaded.replicas == (ReplicaAddress("h1", "10.0.0.1", 6379),)
    assert (loaded.jobs, loaded.origins) == (Path("/d/jobs"), ("h1",))
    assert loaded.secrets == {"worker": Path("/d/etc/secrets/worker")}


def test_repair_settings_have_defaults_if_an_older_config_file_omits_them(tmp_path):
    loaded = load_config(tmp_path)
    assert (loaded.repair_interval_seconds, loaded.repair_bytes_per_second) == (5.0, 8 << 20)
    assert load_config(tmp_path, repair_interval_seconds=0).repair_interval_seconds == 0


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"jobs": None}, "missing required field `jobs`"),
        ({"write_quorum": "1"}, r"Expected `int`, got `str` - at `\$.write_quorum`"),
        ({"replicas": [{"host": "h1"}]}, r"field `address` - at `\$.replicas\[0\]`"),
    ],
    ids=["missing field", "wrong type", "missing nested field"],
)
def test_an_invalid_setting_is_reported_with_its_file_and_field(tmp_path, changes, message):
    with pytest.raises(ConfigError, match=f"wc.json: .*{message}.*`fab provision`"):
        load_config(tmp_path, **changes)


def test_a_running_program_sees_a_new_number_of_workers(tmp_path):
    loaded = load_config(tmp_path, data=str(tmp_path), workers_per_host=3)
    assert loaded.current_workers_per_host() == 3  # the file cannot be read

    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/wc.json").write_text('{"workers_per_host": 5}')
    assert loaded.current_workers_per_host() == 5


def test_a_missing_config_file_is_reported(tmp_path):
    with pytest.raises(ConfigError, match=r"nothing\.json: No such file"):
        config.load(tmp_path / "nothing.json")


def test_a_newer_config_format_is_refused_before_any_fields_are_checked(tmp_path):
    with pytest.raises(ConfigError, match=r"faultline 3.1 .*format 2.*up to 1"):
        load_config(tmp_path, format=2, version="3.1", jobs=None)
    assert load_config(tmp_path, format=1, version="0.1.0") == load_config(tmp_path)


@pytest.mark.parametrize(
    ("controller_format", "message"),
    [
        pytest.param("2", "host uses format 1, but the controller uses format 2", id="newer"),
        pytest.param("1", "No such file", id="same"),
        pytest.param(None, "No such file", id="too old to send its format"),
    ],
)
def test_a_command_checks_for_a_format_mismatch_before_it_loads_the_config_file(
    tmp_path, monkeypatch, capsys, controller_format, message
):
    monkeypatch.delenv("FAULTLINE_FORMAT", raising=False)
    if controller_format:
        monkeypatch.setenv("FAULTLINE_FORMAT", controller_format)
    assert main(["top", "--config", f"{tmp_path}/etc/wc.json"]) == 1
    assert message in capsys.readouterr().err
