"""Import the model that the user names with --model. Nothing else may choose what is imported."""

from __future__ import annotations

import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType

from faultline.history.modeling.model_runner import Model, ModelClass
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.wording import sentence


def import_model(name: str) -> ModelClass:
    """Return the class that FILE.py:CLASS or MODULE:CLASS names. Raises UsageError on failure."""
    source, _, class_name = name.rpartition(":")
    source = source.removesuffix(":")  # pytest separates names with two colons
    if not (source and class_name):
        raise UsageError(
            "--model must be FILE.py:CLASS or MODULE:CLASS, such as faultline.models:Queue, got"
            f" {name!r}."
        )

    model_class: ModelClass | None = getattr(_import(source), class_name, None)
    if model_class is None:
        raise UsageError(
            f"{source} has no class {class_name}. Define the model at the top level of its file."
        )
    Model(model_class)  # this rejects a model that cannot be created or copied
    return model_class


def _import(source: str) -> ModuleType:
    """Import a file with its directory on the path, or a module with the current directory."""
    is_file = source.endswith(".py")
    directory = str(Path(source).absolute().parent if is_file else Path.cwd())
    sys.path.append(directory)
    try:
        return _run_file(Path(source)) if is_file else import_module(source)
    except (Exception, SystemExit) as error:
        raise UsageError(
            f"Cannot import the model from {source}: {type(error).__name__}: {sentence(error)}"
        ) from None
    finally:
        sys.path.remove(directory)


def _run_file(file: Path) -> ModuleType:
    """Run a file as a module, under a name that cannot replace another, such as `queue`."""
    module = ModuleType(f"faultline_model_{file.stem}")
    module.__file__ = str(file)
    sys.modules[module.__name__] = module  # dataclasses look their module up
    exec(compile(file.read_bytes(), file, "exec"), vars(module))  # noqa: S102 - the user named it
    return module
