"""Torpor, installed in each documented way into new environments, far from this folder.

No test here has a container engine, or a systemd that runs. So the commands of the unit and of the
container file are started as they stand, below a temporary root. Their users and sandboxes are not
tested."""

from __future__ import annotations

import configparser
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from runtime import __version__
from runtime.cli.spawned.node import sections
from runtime.common.trust.key_ring import new_key
from runtime.node.network import VENDORED
from runtime.node.rqlited.binary import BUNDLED, PINNED, VARIABLE, find_binary
from tests.cli.spawned.leftovers import REPOSITORY
from tests.harness.network import unshare
from tests.node.history.bucket.seaweed import seaweed
from tests.ports import default_ports, free_port

pytestmark = [pytest.mark.real, pytest.mark.slow]

DIST = REPOSITORY / "configs" / "install"
UV = [sys.executable, "-m", "uv", "--quiet"]
HAS_PINNED = (Path(sys.prefix) / PINNED).exists()
"""Otherwise this machine has its own rqlited, and the wheel has none."""
FIRST_ROW = """
import sys
from runtime import OWNER
from torpor import Client, dbapi
assert OWNER == "the project"
with Client("myapp", [sys.argv[1]], sys.argv[2]) as client:
    client.database("first").execute("CREATE TABLE t AS SELECT 'a row' AS a")
    print(client.database("first").query("SELECT a FROM t").scalar())
"""


def run(*command: object, **options: Any) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def bare(root: Path, **more: str) -> dict[str, Any]:
    """Return a working directory and an environment for a command, which know nothing of this
    checkout."""
    own = {} if HAS_PINNED else {VARIABLE: str(find_binary().path)}
    return {"cwd": root / "var/lib/torpor", "env": {"HOME": str(root), "PATH": ""} | own | more}


def below(root: Path, file: str) -> str:
    text = (DIST / file).read_text().replace(":/usr/local/bin:/usr/bin:/bin", "")
    for place in ("/opt/", "/etc/", "/var/"):
        text = text.replace(place, f"\0{place}")
    return text.replace("\0", str(root))


def instructions(root: Path, kind: str) -> list[str]:
    lines = below(root, "Containerfile").splitlines()
    return [line.partition(" ")[2] for line in lines if line.startswith(f"{kind} ")]


@contextmanager
def serving(command: list[str], word: str, **options: Any) -> Iterator[list[str]]:
    """The words of the first line that has this one. At the end SIGTERM has to stop it well."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, **options) as process:
        try:
            assert process.stdout is not None
            yield next(line.split() for line in process.stdout if word in line.split())
        finally:
            process.terminate()
            process.communicate()
    assert process.returncode == 0


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A git repository with this tree's files, whether or not they are committed here."""
    copy = tmp_path_factory.mktemp("clone")
    admitted = re.findall(r"^!(.+)$", (REPOSITORY / ".dockerignore").read_text(), re.MULTILINE)
    run("cp", "-r", *admitted, copy, cwd=REPOSITORY)
    run("git", "init", cwd=copy)
    run("git", "add", ".", cwd=copy)
    run("git", "-c", "user.name=test", "-c", "user.email=", "commit", "-m", "All", cwd=copy)
    return copy


@pytest.fixture(scope="module")
def wheels(tmp_path_factory: pytest.TempPathFactory) -> Path:
    built = tmp_path_factory.mktemp("dist")
    run("make", "dist", f"DIST={built}", cwd=REPOSITORY)
    return built


@pytest.fixture
def root(tmp_path: Path, wheels: Path) -> Path:
    """A machine with the wheels in /opt/dist, the client alone in /opt/client, and a user's project
    in /project that has its own package ``runtime``."""
    shutil.copytree(wheels, tmp_path / "opt/dist")
    (tmp_path / "project/runtime").mkdir(parents=True)
    (tmp_path / "project/runtime/__init__.py").write_text('OWNER = "the project"')
    (tmp_path / "project/main.py").write_text(FIRST_ROW)
    install(tmp_path, "client", "torpor_client-*.whl")
    (tmp_path / "var/lib/torpor").mkdir(parents=True)
    for module in ("runtime", "sim", "trio", "attrs"):
        (tmp_path / f"var/lib/torpor/{module}.py").write_text("raise SystemExit('of a user')")
    return tmp_path


def install(root: Path, name: str, wheels: str) -> None:
    place, dist = root / "opt" / name, root / "opt/dist"
    run(*UV, "venv", "--python", sys.executable, place)
    locked = ["-c", dist / "constraints.txt"]
    run(*UV, "pip", "install", "--python", place, *locked, *dist.glob(wheels), cwd=root)


def first_row(root: Path, url: str, key: str) -> str:
    return run(root / "opt/client/bin/python", root / "project/main.py", url, key, env={}).strip()


def as_a_container(root: Path) -> None:
    (variables,) = instructions(root, "ENV")
    inside = bare(root, **dict(assignment.split("=") for assignment in variables.split()))
    entry, rest = (json.loads(*instructions(root, kind)) for kind in ("ENTRYPOINT", "CMD"))
    port = free_port()
    command = [word.replace("8080", str(port)) for word in (*entry, *rest)]
    with_key = inside | {"env": inside["env"] | {"TORPOR_KEY": "given"}}
    with default_ports(), serving(command, "export", **with_key):
        # A published port arrives at another address than 127.0.0.1.
        assert first_row(root, f"http://127.0.0.2:{port}", "given") == "a row"
        assert "myapp/first" in run("torpor", "databases", **inside)
    assert Path(*instructions(root, "VOLUME"), "key").exists()
    run("torpor", "inspect", "myapp/first", "--html", root / "first.html", **inside)
    assert "database created" in (root / "first.html").read_text()
    assert "This fits." in run("torpor", "plan", "--nodes=1", "--queries=0", **inside)


def as_a_service(root: Path) -> None:
    file = root / "torpor.service"
    file.write_text(below(root, file.name))
    unit = configparser.ConfigParser()
    unit.read(file)
    start, reload = (shlex.split(unit["Service"][name]) for name in ("ExecStart", "ExecReload"))
    key, digest = new_key()
    its = sections(Path(), {digest: "myapp"})
    its["node"] |= {"join_listen": "127.0.0.1:0", "advertise_host": "127.0.0.1"}
    its["gateway"]["internal_listen"] = "127.0.0.1:0"
    changes = [
        f"--set={section}.{name}={value if isinstance(value, str) else json.dumps(value)}"
        for section, values in its.items()
        for name, value in values.items()
    ]
    assert "founded" in run(start[0], "init", "--no-start", *changes, **bare(root))
    with serving(start, "serving", **bare(root)) as output:
        assert "workers are new" in run(*reload, **bare(root))
        assert first_row(root, output[2], key) == "a row"
    assert Path(unit["Service"]["WorkingDirectory"], "data", "identity").exists()


def unpacked(wheels: Path, name: str) -> tuple[dict[str, bytes], dict[str, str]]:
    """The files that a wheel installs, and those of its metadata."""
    (wheel,) = wheels.glob(f"{name}-{__version__}-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        files = {path: archive.read(path) for path in archive.namelist()}
    about = f"{name}-{__version__}.dist-info/"
    metadata = {
        path.removeprefix(about): files.pop(path).decode()
        for path in list(files)
        if path.startswith(about)
    }
    return files, metadata


def sources(root: Path, *packages: str) -> dict[str, bytes]:
    return {
        str(path.relative_to(root)): path.read_bytes()
        for package in packages
        for path in (root / package).rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }


def test_R66_the_client_wheel_is_the_package_torpor_byte_for_byte(wheels: Path) -> None:
    files, metadata = unpacked(wheels, "torpor_client")
    assert files == sources(REPOSITORY / "runtime/client", "torpor")
    assert "torpor = torpor.sqlalchemy:TorporDialect" in metadata["entry_points.txt"]
    assert metadata["licenses/LICENSE"] == (REPOSITORY / "LICENSE").read_text()


def test_R66_the_wheel_has_the_client_libp2p_and_rqlited_and_requires_no_name_of_ours(
    wheels: Path,
) -> None:
    files, metadata = unpacked(wheels, "torpor")
    client_files, client = unpacked(wheels, "torpor_client")
    vendored = f"{VENDORED.relative_to(REPOSITORY)}/libp2p"
    assert any(path.startswith(vendored) and "LICENSE" in path for path in files)
    ours = sources(REPOSITORY, "protocol", "runtime", "sim")
    expected = {path for path in ours if not path.startswith("runtime/client/")} | {*client_files}
    if HAS_PINNED:
        rqlited = "runtime/node/rqlited" / BUNDLED
        expected |= {str(rqlited), str(rqlited.with_name("LICENSE"))}
    assert {path for path in files if not path.startswith(vendored)} == expected

    assert set(client["entry_points.txt"].splitlines()) < set(
        metadata["entry_points.txt"].splitlines()
    )
    required = requirements(metadata)
    assert not [name for name in required if name.startswith(("torpor", "libp2p"))]
    # The server's pin of SQLite is narrower than the client's.
    assert {name[:4] for name in requirements(client) - required} == {"apsw"}


def requirements(metadata: dict[str, str]) -> set[str]:
    return set(re.findall(r"^Requires-Dist: (.+)$", metadata["METADATA"], re.MULTILINE))


def serves_and_wakes(root: Path, torpor: Path) -> None:
    inside = bare(root, TORPOR_KEY="given")
    address = f"127.0.0.1:{free_port()}"
    with default_ports(), serving([str(torpor), "up", "--listen", address], "export", **inside):
        run(torpor, "sql", "myapp/first", "-c", "CREATE TABLE t AS SELECT 1 AS a", **inside)
        run(torpor, "sleep", "myapp/first", **inside)
        assert "hibernating" in run(torpor, "databases", **inside)
        write = "INSERT INTO t SELECT a + 41 FROM t RETURNING a"
        assert "42" in run(torpor, "sql", "myapp/first", "-c", write, **inside)
        assert "hibernating" not in run(torpor, "databases", **inside)


def without_compilers() -> dict[str, str]:
    return os.environ | dict.fromkeys(("CC", "CXX", "CARGO", "RUSTC"), "/bin/false")


@pytest.mark.parametrize(
    "command",
    [
        "pip install git+file://{clone}",
        *(
            pytest.param(command, marks=pytest.mark.long)
            for command in (
                "{uv} tool install --python {python} git+file://{clone}",
                "cd {clone} && pip install .",
                "pip install {dist}/torpor-*.whl",
                "pip install {dist}/torpor-*.tar.gz",
                "pip install -c {dist}/constraints.txt {dist}/*.whl",
            )
        ),
    ],
)
def test_R66_one_line_installs_a_torpor_that_serves(command: str, root: Path, clone: Path) -> None:
    place = root / "opt/torpor"
    run(sys.executable, "-m", "venv", place)
    line = command.format(
        clone=clone, dist=root / "opt/dist", uv=shlex.join(UV), python=sys.executable
    )
    tools = {"UV_TOOL_DIR": str(root / "tools"), "UV_TOOL_BIN_DIR": str(place / "bin")}
    script = f". {place}/bin/activate && {line}"
    run("sh", "-ec", script, env=without_compilers() | tools, cwd=root)
    serves_and_wakes(root, place / "bin/torpor")


@pytest.mark.long
def test_R22_one_line_installs_only_the_client(tmp_path: Path, clone: Path) -> None:
    run(sys.executable, "-m", "venv", tmp_path)
    url = f"git+file://{clone}#subdirectory=runtime/client"
    run(tmp_path / "bin/pip", "install", url, env=without_compilers())
    assert __version__ in run(tmp_path / "bin/torpor", "--version")
    (packages,) = tmp_path.glob("lib/*/site-packages")
    assert not {"runtime", "protocol", "trio"} & {path.name for path in packages.iterdir()}


@pytest.mark.long
def test_R66_without_a_packaged_rqlited_torpor_installs_and_says_what_to_get(
    root: Path, clone: Path
) -> None:
    """``setarch`` makes the build see another kind of machine."""
    run("setarch", "i686", *UV, "build", "--wheel", "--out-dir", root / "opt/dist", clone)
    install(root, "torpor", "torpor-*-any.whl")
    up = [root / "opt/torpor/bin/torpor", "up"]
    done = subprocess.run(up, env={"HOME": str(root)}, capture_output=True, text=True, check=False)
    advice, outcome = done.stderr.splitlines()
    assert "download rqlited 8.26.7" in advice
    assert (done.returncode, outcome) == (1, "Error: the node ended with exit code 2")


@pytest.mark.long
def test_R66_installed_wheels_serve_with_the_commands_of_the_container_file_and_the_systemd_unit(
    root: Path,
) -> None:
    install(root, "torpor", "torpor-*.whl")
    as_a_container(root)
    as_a_service(root)


@pytest.mark.tools
@pytest.mark.long
def test_systemd_accepts_the_unit_and_its_environment_reaches_the_bucket(tmp_path: Path) -> None:
    """The node runs with only the variables that systemd would give it."""
    (tmp_path / "opt").mkdir()
    (tmp_path / "opt/torpor").symlink_to(sys.prefix)
    for folder in ("etc", "var/lib/torpor"):
        (tmp_path / folder).mkdir(parents=True)
    file = tmp_path / "torpor.service"
    file.write_text(below(tmp_path, file.name))
    assert file.name not in run("sh", "-c", f"systemd-analyze verify {file} 2>&1")
    unit = configparser.ConfigParser()
    unit.read(file)
    (init,) = re.findall(r"runuser -u torpor -- (.* init .*)", file.read_text())
    ports = ["gateway.listen", "gateway.internal_listen", "node.join_listen"]
    local = [f"--set={name}=127.0.0.1:0" for name in ports]
    local += [f"--set=node.raft_port={free_port()}", "--address=127.0.0.1"]
    local += ["--set=database.replication_factor=1"]
    local += [f"--set=node.listen_addresses=[/ip4/127.0.0.1/tcp/{free_port()}]"]
    (tmp_path / "s3").mkdir()
    with seaweed(tmp_path / "s3") as s3:
        credentials = Path(unit["Service"]["EnvironmentFile"].removeprefix("-"))
        assert str(credentials) in file.read_text().partition("[Unit]")[0], (
            "no instruction fills it"
        )
        options = bare(tmp_path, **s3.environment)
        run(*shlex.split(init.replace("s3://backups/torpor", f"{s3.url}/unit")), *local, **options)
        start = shlex.split(unit["Service"]["ExecStart"])
        with serving(start, "ready", **options):
            run(start[0], "sql", "app/first", "-c", "CREATE TABLE t (a)", **options)
            deadline = time.monotonic() + 60
            while (
                json.loads(run(start[0], "status", "--json", **options))["bucket"]["lag_seconds"]
                != 0
            ):
                assert time.monotonic() < deadline


def on_hosts(root: Path, story: str) -> None:
    """Play a story of ``hosts.py``. No process outlives its namespace of pids."""
    private = unshare("--net", "--mount")
    assert private, "this test needs network namespaces: run it as root, or allow user namespaces"
    install(root, "torpor", "torpor-*.whl")
    alone = [*private, "--pid", "--fork", "--mount-proc", "--kill-child"]
    own = {} if HAS_PINNED else {VARIABLE: str(find_binary().path)}
    program = [sys.executable, "-m", "tests.wheels.hosts", story, root]
    run(*alone, *program, cwd=REPOSITORY, env=os.environ | own)


@pytest.mark.tools
@pytest.mark.timeout(300)
@pytest.mark.long
def test_three_machines_and_a_laptop_need_only_the_commands_of_the_guide(
    root: Path,
) -> None:
    on_hosts(root, "guide")


@pytest.mark.timeout(300)
@pytest.mark.long
def test_the_commands_of_the_compose_file_form_a_cluster(root: Path) -> None:
    on_hosts(root, "compose")


@pytest.mark.long
def test_R66_the_commands_of_the_container_file_install_torpor(root: Path, clone: Path) -> None:
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    for line in below(root, "Containerfile").splitlines():
        match line.split():
            case ["COPY", ".", target]:
                shutil.copytree(clone, target)
            case ["RUN", program, *_] if program != "useradd":
                command = line.removeprefix("RUN ")
                run("sh", "-ec", command, env=os.environ | {"PATH": path}, cwd=root)
    as_a_container(root)
