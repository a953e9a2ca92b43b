"""Importing the file that --model names."""

import sys

import pytest

from faultline.history.modeling.named_model import import_model


@pytest.fixture(autouse=True)
def forget_the_imported_files(tmp_path):
    yield
    for name, module in list(sys.modules.items()):
        if str(vars(module).get("__file__")).startswith(str(tmp_path)):
            del sys.modules[name]


@pytest.mark.parametrize("package", ["bank_tests", "tests", "queue", "my.tests"])
def test_a_file_in_a_package_can_use_relative_imports(tmp_path, package):
    folder = tmp_path / package / "unit"
    folder.mkdir(parents=True)
    (folder.parent / "__init__.py").write_text("OPENING = 100")
    (folder / "__init__.py").touch()
    (folder / "common.py").write_text("BONUS = 5")
    (folder / "test_bank.py").write_text(
        "from .. import OPENING\nfrom .common import BONUS\n"
        "class Account:\n    balance = OPENING + BONUS"
    )
    other_package = sys.modules.get(package)

    model = import_model(f"{folder}/test_bank.py:Account")

    assert model.balance == 105
    if package == "bank_tests":  # a history refers to the file's classes by pytest's name for it
        assert model.__module__ == "bank_tests.unit.test_bank"
    else:
        assert sys.modules.get(package) is other_package


def test_a_file_is_read_again_after_it_was_edited(tmp_path):
    for balance in (1, 2):
        (tmp_path / "bank_model.py").write_text(f"class Account:\n    balance = {balance}")
        assert import_model(f"{tmp_path}/bank_model.py:Account").balance == balance
