"""Loading wc.json."""

from pathlib import Path

import pytest

from tests.wc.support.host_config import load_config
from wc.host import config
from wc.host.config import ConfigError, ReplicaAddress


def test_settings_are_loaded_as_typed_values(tmp_path):
    loaded = load_config(tmp_path)
    assert loaded.replicas == (ReplicaAddress("h1", "10.0.0.1", 6379),)
    assert (loaded.jobs, loaded.origins) == (Path("/d/jobs"), ("h1",))
    assert loaded.secrets == {"worker": Path("/d/etc/secrets/worker")}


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
