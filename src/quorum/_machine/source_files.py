"""Finds and hashes the application files reachable through a module's `import` statements.

Nothing is actually imported, so the result does not depend on what the process has done so far.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import cache, lru_cache
from hashlib import file_digest, sha256
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import find_spec, resolve_name
from itertools import accumulate
from pathlib import Path
from pkgutil import get_importer, iter_modules
from typing import Any, Final

PARSED_FILES_MAX: Final = 2048
"""The number of files whose imports are cached, because several modules may reach one file."""

_LIBRARIES: Final = frozenset({"quorum", "rumor", "catalog", "quorumkit", *sys.stdlib_module_names})

_PYC_HEADER_BYTES: Final = 16
"""The header of a .pyc file has the time of its source, which differs between equal builds."""


def is_library(module: str) -> bool:
    """Return whether the module of this name is a part of quorumkit or of Python."""
    return _top_level_package(module) in _LIBRARIES and not _is_shadowed(_top_level_package(module))


@cache
def _is_shadowed(library: str) -> bool:
    """Return whether the application has a module of this name, such as a shop's `catalog.py`."""
    spec = _find_spec(library)
    if spec is None or not spec.origin or not spec.origin.endswith(".py"):
        return False
    folder = Path(spec.origin).parents[1 if spec.submodule_search_locations else 0]
    return folder not in (Path(ast.__file__).parent, Path(__file__).parents[2])


def hash_files(namespace: Mapping[str, Any]) -> str | None:
    """Hash the module with these globals, and all that it imports; None if one cannot be read."""
    root = _spec_of(namespace)
    specs = [root]
    seen = {root.name}
    hashes = set[bytes]()
    for spec in specs:  # the list grows meanwhile
        try:
            content, names = _read(spec)
        except (OSError, SyntaxError, ValueError):
            return None
        hashes.add(sha256(content).digest())
        for name in names - seen:
            found = None if is_library(name) else _find_spec(name)
            if found and found.origin:
                is_installed = re.search("(site|dist)-packages", found.origin)
                if _top_level_package(name) == _top_level_package(root.name) or not is_installed:
                    specs.append(found)
        seen |= names
    return sha256(b"".join(sorted(hashes))).hexdigest()


def _read(spec: ModuleSpec) -> tuple[bytes, set[str]]:
    """Return the content of a module, and the names of the modules that it may import."""
    file = spec.origin or ""
    if not file and spec.name == "__main__" and sys.argv[:1] == ["-c"]:
        content = sys.orig_argv[sys.orig_argv.index("-c") + 1].encode()
        return content, _imports(content, "")
    try:
        read = getattr(spec.loader, "get_data", None)  # it also reads from a zip file
        content = read(file) if read else Path(file).read_bytes()
    except OSError:
        if hasattr(sys, "frozen"):
            return _hash_of_bundle(), set()
        if extension := _extension_instead_of(spec):
            return extension.read_bytes(), _sibling_modules(
                _top_level_package(spec.name), extension
            )
        raise
    if file.endswith((".pyc", ".so", ".pyd")):
        start = _PYC_HEADER_BYTES if file.endswith(".pyc") else 0
        return content[start:], _sibling_modules(spec.name, Path(file))
    return content.replace(b"\r\n", b"\n"), _imports(content, spec.parent or "")


def _extension_instead_of(spec: ModuleSpec) -> Path | None:
    """Find the file into which Nuitka has compiled a module, whose origin is its missing source."""
    folders = Path(spec.origin or "").parents[: spec.name.count(".") + 2]
    files = (
        folder / f"{_top_level_package(spec.name)}{end}"
        for folder in folders
        for end in EXTENSION_SUFFIXES
    )
    return next(filter(Path.exists, files), None)


@cache
def _hash_of_bundle() -> bytes:
    with Path(sys.executable).open("rb") as program:
        return file_digest(program, "sha256").digest()


def _sibling_modules(name: str, file: Path) -> set[str]:
    """Return what stands in for the imports of a compiled module: its package, or its folder."""
    if "." not in name and not _package_paths(name):
        return {module.name for module in iter_modules([str(file.parent)])}
    return {_top_level_package(name), *_modules_in(_top_level_package(name))}


def _modules_in(package: str) -> Iterator[str]:
    for module in iter_modules(_package_paths(package), f"{package}."):
        yield module.name
        if module.ispkg:
            yield from _modules_in(module.name)


@lru_cache(PARSED_FILES_MAX)
def _imports(source: bytes, package: str) -> set[str]:
    """Return all modules that the `import` statements may name, even inside functions."""
    names: set[str] = set()
    nodes: list[ast.AST] = [ast.parse(source)]
    for node in nodes:  # unlike `ast.walk`, this skips expressions, which are most of the nodes
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):
                base = resolve_name("." * node.level + (node.module or ""), package)
                names.update(f"{base}.{alias.name}" for alias in node.names)
        else:
            nodes += (
                child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr)
            )
    return {parent for name in names for parent in accumulate(name.split("."), "{}.{}".format)}


def _find_spec(name: str) -> ModuleSpec | None:
    """Find a module, and import neither it nor its package."""
    namespace = getattr(sys.modules.get(name), "__dict__", {})
    if namespace.get("__file__"):
        return _spec_of(namespace)
    package = name.rpartition(".")[0]
    with suppress(ImportError, ValueError):
        if not package:
            return find_spec(name)
        finders = filter(None, map(get_importer, _package_paths(package)))
        return next(filter(None, (finder.find_spec(name) for finder in finders)), None)
    return None


def _spec_of(namespace: Mapping[str, Any]) -> ModuleSpec:
    name = str(namespace.get("__name__"))
    file = namespace.get("__file__")
    return namespace.get("__spec__") or ModuleSpec(name, None, origin=file)  # a script has none


def _package_paths(package: str) -> list[str]:
    return list(getattr(_find_spec(package), "submodule_search_locations", None) or ())


def _top_level_package(name: str) -> str:
    return name.partition(".")[0]
