"""The build backend: maturin, and the program `fencepost` beside the package.

maturin builds either a module or a program. pip passes these settings with `--config-settings`:

    features=LIST   builds only these features of Cargo.toml, such as `postgres,serve`
    program=PATH    takes a program that is built already
    licences=PATH   adds a file with the licences of its dependencies
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import maturin
from maturin import prepare_metadata_for_build_wheel

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib  # maturin needs it too

__all__ = ["build_editable", "build_sdist", "build_wheel", "prepare_metadata_for_build_wheel"]

# In a source distribution, pyproject.toml is at the root of the workspace.
WORKSPACE = Path() if Path("crates").is_dir() else Path("..")
# maturin adds this directory to the wheel.
DATA = Path("fencepost._native.data")
# The program, with the features of the module's build. maturin then finds their common crates compiled.
PROGRAM = ["--bin=fencepost", "--package=fencepost-cli", "--package=fencepost-python"]
NO_DEFAULTS = "--no-default-features"


def build_wheel(
    wheel_directory: str, config_settings: Mapping[str, Any] | None = None, metadata_directory: str | None = None
) -> str:
    """Build a wheel with the program as a script, and the pages that messages name. Windows has no program."""
    settings = config_settings or {}
    features = _features(settings)
    documents = DATA / "data/share/doc/fencepost"
    shutil.copytree(WORKSPACE / "docs", documents / "docs", dirs_exist_ok=True)
    try:
        if sys.platform != "win32":
            (DATA / "scripts").mkdir(exist_ok=True)
            shutil.copy(settings.get("program") or _build_program(features), DATA / "scripts/fencepost")
        if licences := settings.get("licences"):
            shutil.copy(licences, documents)
        return str(maturin.build_wheel(wheel_directory, _for_maturin(settings), metadata_directory))
    finally:
        shutil.rmtree(DATA)


def build_editable(
    wheel_directory: str, config_settings: Mapping[str, Any] | None = None, metadata_directory: str | None = None
) -> str:
    """Build only the module, for `pip install --editable`."""
    return str(maturin.build_editable(wheel_directory, _for_maturin(config_settings or {}), metadata_directory))


def build_sdist(sdist_directory: str, config_settings: Mapping[str, Any] | None = None) -> str:
    """Build a source distribution with the whole workspace. maturin takes only the crates that the module needs."""
    archive = Path(sdist_directory, maturin.build_sdist(sdist_directory, config_settings))
    with tempfile.TemporaryDirectory() as unpacked:
        shutil.unpack_archive(archive, unpacked)
        (root,) = Path(unpacked).iterdir()
        built = shutil.ignore_patterns("target", "__pycache__")
        shutil.copytree("backend", root / "backend", ignore=built, dirs_exist_ok=True)
        for folder in ("crates", "docs"):
            shutil.copytree(WORKSPACE / folder, root / folder, ignore=built, dirs_exist_ok=True)
        for file in ("Cargo.toml", "Cargo.lock"):
            shutil.copy(WORKSPACE / file, root)
        with tarfile.open(archive, "w:gz") as packed:
            packed.add(root, root.name)
    return archive.name


def _features(settings: Mapping[str, Any]) -> str:
    """Return cargo's flag for the chosen features of the module and the program."""
    known = tomllib.loads((WORKSPACE / "python/Cargo.toml").read_text("utf-8"))["features"]["default"]
    chosen = settings.get("features", known)
    # pip passes a list if the user repeats the setting.
    names = (chosen if isinstance(chosen, str) else ",".join(chosen)).replace(",", " ").split()
    if not names or set(names) - set(known):
        sys.exit(f"features={','.join(names)} is not valid, so nothing is built; choose from {', '.join(known)}")
    of_program = [f"fencepost-cli/{name}" for name in names if name != "file"]
    return "--features=" + ",".join(["command", *names, *of_program])


def _for_maturin(settings: Mapping[str, Any]) -> dict[str, Any]:
    flags = [flag for flag in maturin.get_maturin_pep517_args(settings) if flag != NO_DEFAULTS]
    return {**settings, "maturin.build-args": [*flags, NO_DEFAULTS, _features(settings)]}


def _build_program(features: str) -> str:
    if shutil.which("cargo") is None:
        raise SystemExit("Rust is missing: install it as https://rustup.rs says, or install a wheel of fencepost")
    build = ["cargo", "build", "--locked", "--release", *PROGRAM, NO_DEFAULTS, features]
    messages = subprocess.check_output([*build, "--message-format=json-render-diagnostics"], cwd=WORKSPACE)
    (program,) = filter(None, (json.loads(line).get("executable") for line in messages.splitlines()))
    return str(program)
