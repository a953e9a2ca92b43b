"""`fab provision` warns about durability settings that have no effect."""

from __future__ import annotations

from pathlib import Path

import pytest

from provision.inventory.inventory_file import load
from provision.provisioning import unused_settings


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        ('aof_fsync = "always"', 'aof_fsync has no effect with durability = "checkpoint"'),
        ('replication = "wait"\ncheckpoint_seconds = 5', 'no effect with replication = "wait"'),
        ('replication = "wait"\naof_fsync = "always"', ""),
        ("checkpoint_seconds = 5", ""),
    ],
)
def test_a_setting_is_reported_only_if_it_has_no_effect(
    tmp_path: Path, settings: str, warning: str
) -> None:
    path = tmp_path / "inventory.toml"
    path.write_text(f'[cluster]\nname = "lab"\n[redis]\n{settings}\n')
    found = [warning in text for text in unused_settings(load(path))]
    assert found == ([True] if warning else [])
