"""Import the model that the user names with --model. Nothing else may choose what is imported."""

from __future__ import annotations

import os
import sys
import zlib
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

from faultline.history.modeling.model_runner import Model, ModelClass
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.wording import sentence

#: An attribute that marks the modules that `_run` has created.
_RUN_BY_US = "__faultline_model__"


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
    """Import a file as pytest would, or a module with the current directory on the path."""
    is_file = source.endswith(".py")
    file = Path(os.path.abspath(source))
    directories = [_outermost_package(file).parent, file.parent] if is_file else [Path.cwd()]
    sys.path.extend(map(str, directories))
    try:
        return _import_file(file) if is_file else import_module(source)
    except (Exception, SystemExit) as error:
        raise UsageError(
            f"Cannot import the model from {source}: {type(error).__name__}: {sentence(error)}"
        ) from None
    finally:
        for directory in directories:
            sys.path.remove(str(directory))


def _outermost_package(file: Path) -> Path:
    """Return the directory of the top-level package that contains a file, or else the file."""
    top = file
    while top.parent.name and (top.parent / "__init__.py").is_file():
        top = top.parent
    return top


def _import_file(file: Path) -> ModuleType:
    """Import a file after the packages that contain it, so that its relative imports work."""
    file.stat()  # report a missing file as such, rather than as a missing module
    top = _outermost_package(file)
    if top == file:
        return _run(file, _free_name(file))

    package = _run(top / "__init__.py", _free_name(top))
    parts = file.relative_to(top).with_suffix("").parts
    return import_module(".".join([package.__name__, *parts]).removesuffix(".__init__"))


def _free_name(path: Path) -> str:
    """Return the name of a top-level module or package, unless another has it, as `queue` does.

    A history refers to the user's enums and dataclasses by the usual name.
    """
    name = path.name.removesuffix(".py")
    origin = path if path.is_file() else path / "__init__.py"
    with suppress(ValueError):  # a module of this name has no spec
        spec = None if "." in name else find_spec(name)
        if spec and spec.origin and Path(spec.origin).resolve() == origin.resolve():
            return name
    return f"faultline_model_{name.replace('.', '_')}_{zlib.crc32(bytes(path)):x}"


def _run(file: Path, name: str) -> ModuleType:
    """Run a module or a package's `__init__.py`. One that the program has imported is reused."""
    imported = sys.modules.get(name)
    if imported and not hasattr(imported, _RUN_BY_US):
        return imported

    # The files may have been edited since an earlier check in this process.
    for loaded in [loaded for loaded in sys.modules if loaded.startswith(f"{name}.")]:
        del sys.modules[loaded]

    module = ModuleType(name)
    module.__file__ = str(file)
    module.__spec__ = spec_from_file_location(name, file)
    if file.name == "__init__.py":
        module.__path__ = [str(file.parent)]
    setattr(module, _RUN_BY_US, True)
    sys.modules[name] = module  # dataclasses look their module up
    exec(compile(file.read_bytes(), file, "exec"), vars(module))  # noqa: S102 - the user named it
    return module
