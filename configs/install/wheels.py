"""Makes the wheels with which ``pip install dist/*.whl`` needs nothing but Python (R66).

``make dist`` runs it: ``python configs/install/wheels.py DIRECTORY``. It writes:

    torpor            the server; on Linux x86-64 with the pinned rqlited and its licence
    torpor_client     the command and the package ``torpor``, built from runtime/client
    libp2p            the locked code, unchanged, but requiring only packages that have wheels
    python_baseconv, varint     the locked code, of which there are only source distributions
    constraints.txt   the locked versions of all other packages, for ``pip install -c``

Other people's code is taken from this environment, where it was installed by its hashes.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
import subprocess
import sys
import tempfile
import tomllib
import zipfile
from importlib.metadata import distribution
from pathlib import Path
from typing import Final

from runtime.node.rqlited.binary import BUNDLED, PINNED

ROOT: Final = Path(__file__).resolve().parents[2]
LOCK: Final = ROOT / "configs" / "lock"
PYPROJECT: Final = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
WITHOUT_WHEELS: Final = {"python-baseconv": "baseconv.py", "varint": "varint.py"}
LINUX: Final = "manylinux2014_x86_64"

Files = dict[str, bytes]


def main(into: Path) -> None:
    into.mkdir(parents=True, exist_ok=True)
    _server(into)
    _build(ROOT / "runtime" / "client", into)
    _libp2p(into)
    for name, module in WITHOUT_WHEELS.items():
        _write(into, *_installed(name, module))
    locked = re.findall(r"^(\w\S*==.*) \\$", (LOCK / "run.txt").read_text("utf-8"), re.MULTILINE)
    (into / "constraints.txt").write_text("\n".join(locked) + "\n", "utf-8")


def _build(project: Path, into: Path) -> None:
    build = [sys.executable, "-m", "uv", "build", "--quiet", "--wheel", "--no-create-gitignore"]
    tools = ["--require-hashes", "--build-constraints", LOCK / "build.txt"]
    command = [*build, *tools, "--python", sys.executable, "-o", into, project]
    subprocess.run(command, check=True, env=os.environ | {"TORPOR_MAKE_DIST": "1"})


def _server(into: Path) -> None:
    with tempfile.TemporaryDirectory() as place:
        _build(ROOT, Path(place))
        with zipfile.ZipFile(next(Path(place).glob("*.whl"))) as built:
            code, about = _apart({name: built.read(name) for name in built.namelist()})
    # Never the one on PATH: nobody knows on which other machines it runs.
    rqlited = Path(sys.prefix) / PINNED
    if not rqlited.exists():
        sys.stderr.write("torpor: the pinned rqlited is not installed, so the wheel has none\n")
        _write(into, code, about)
        return
    code[f"runtime/node/rqlited/{BUNDLED}"] = rqlited.read_bytes()
    about["licenses/rqlited/LICENSE"] = (ROOT / "configs" / "rqlited" / "LICENSE").read_bytes()
    _write(into, code, about, LINUX)


def _libp2p(into: Path) -> None:
    """Pip knows no overrides. A version with ``+torpor`` says that the package was changed, and
    still counts as the version before the plus (PEP 440)."""
    code, about = _installed("libp2p", "libp2p")
    (override,) = PYPROJECT["tool"]["uv"]["override-dependencies"]
    text, pins = re.subn(r"fastecdsa==[\d.]+", override, about["METADATA"].decode(), count=1)
    assert pins, "libp2p pins no fastecdsa any more, so its own wheel will do"
    for excluded in PYPROJECT["tool"]["uv"]["exclude-dependencies"]:
        text = re.sub(rf"(?m)^Requires-Dist: {excluded}\b.*\n", "", text)
    about["METADATA"] = re.sub(r"(?m)^Version: \S+", r"\g<0>+torpor", text, count=1).encode()
    _write(into, code, about)


def _installed(name: str, top: str) -> tuple[Files, Files]:
    """The code of a package below ``top``, and its description with its licences."""
    files: Files = {}
    for file in distribution(name).files or ():
        describes = file.name == "METADATA" or file.name.startswith("LICENSE")
        if file.hash is not None and (file.parts[0] == top or describes):
            files[str(file)] = file.read_binary()
            if _digest(files[str(file)]) != file.hash.value:
                sys.exit(f"torpor: {file} was changed since its installation; run make distclean")
    return _apart(files)


def _apart(files: Files) -> tuple[Files, Files]:
    """The code, and the files of the folder that describes it."""
    folder = ".dist-info/"
    return (
        {name: data for name, data in files.items() if folder not in name},
        {name.partition(folder)[2]: data for name, data in files.items() if folder in name},
    )


def _write(into: Path, code: Files, about: Files, platform: str = "any") -> None:
    """One wheel. The same files always give the same bytes."""
    name, version = (
        re.findall(rf"(?m)^{field}: (\S+)", about["METADATA"].decode())[0].replace("-", "_")
        for field in ("Name", "Version")
    )
    folder, tag = f"{name}-{version}.dist-info", f"py3-none-{platform}"
    wheel = f"Wheel-Version: 1.0\nGenerator: torpor\nRoot-Is-Purelib: true\nTag: {tag}\n"
    files = dict(sorted(code.items()))
    files |= {f"{folder}/{path}": data for path, data in about.items() if path != "RECORD"}
    files[f"{folder}/WHEEL"] = wheel.encode()
    record = [f"{path},sha256={_digest(data)},{len(data)}\n" for path, data in files.items()]
    files[f"{folder}/RECORD"] = "".join([*record, f"{folder}/RECORD,,\n"]).encode()
    with zipfile.ZipFile(into / f"{name}-{version}-{tag}.whl", "w") as archive:
        for path, data in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (0o100755 if data.startswith(b"\x7fELF") else 0o100644) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)


def _digest(data: bytes) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
