"""Tests of the directories of replicas: their layout, when one counts as intact, and that one is
set aside instead of being deleted (R50, P54)."""

import json
import stat
from pathlib import Path

import pytest

from runtime.common.machine.directories import Directories, DirectoryUnusable

NAME, INCARNATION, NODE = "my__app_users", "s1-7-00ff", "QmPeer.s1-7-00ff.1"


@pytest.fixture
def directories(tmp_path: Path) -> Directories:
    made = Directories(tmp_path / "data")
    made.prepare()
    return made


def with_raft_state(directories: Directories) -> Path:
    place = directories.create(NAME, INCARNATION, NODE)
    place.raft_log.write_bytes(b"raft")
    return place.path


def test_R50_replica_directory_is_laid_out_by_name_and_incarnation(
    directories: Directories,
) -> None:
    place = directories.create(NAME, INCARNATION, NODE)
    assert place.path == directories.data_dir / "my__app_users" / "s1-7-00ff"
    assert sorted(entry.name for entry in place.path.iterdir()) == ["marker", "rqlite"]
    assert json.loads(place.marker.read_bytes()) == {
        "format": 1,
        "incarnation": INCARNATION,
        "node_id": NODE,
        "generation": 1,
    }


@pytest.mark.parametrize(
    "bad", ["", ".", "..", ".history", "a/b", "a\\b", "A", "a\x00", "a b", "é", "a" * 256, "a\n"]
)
def test_no_name_escapes_the_data_directory(directories: Directories, bad: str) -> None:
    for name, incarnation in ((bad, INCARNATION), (NAME, bad)):
        with pytest.raises(ValueError, match="cannot be the name of a directory"):
            directories.replica(name, incarnation)


def test_P54_replica_is_intact_only_with_a_matching_marker_and_raft_state(
    directories: Directories,
) -> None:
    place = directories.replica(NAME, INCARNATION)
    assert not directories.intact(place)
    directories.create(NAME, INCARNATION, NODE)
    assert not directories.intact(place), "no Raft state yet"
    place.raft_log.write_bytes(b"")
    assert not directories.intact(place), "an empty file is no state"
    place.raft_log.write_bytes(b"raft")
    assert directories.intact(place)
    assert directories.intact(place, NODE)
    assert not directories.intact(place, "QmPeer.s1-7-00ff.2"), "a copy of another join stamp"
    for torn in (b"", b"{", b"[]", b'{"incarnation": "s1-7-0000"}', b"\xff"):
        place.marker.write_bytes(torn)
        assert not directories.intact(place)
    place.marker.unlink()
    assert not directories.intact(place)


def test_a_directory_is_set_aside_whole_and_its_name_is_free_again(
    directories: Directories,
) -> None:
    path = with_raft_state(directories)
    aim = directories.set_aside(directories.replica(NAME, INCARNATION))
    assert aim is not None
    assert not path.parent.exists()
    assert (aim / "rqlite" / "raft.db").read_bytes() == b"raft"
    assert [(aside.files.name, aside.files.incarnation) for aside in directories.aside()] == [
        (NAME, INCARNATION)
    ]
    again = with_raft_state(directories)
    assert directories.set_aside(directories.replica(NAME, INCARNATION)) not in (None, aim)
    assert not again.exists()
    assert directories.set_aside(directories.replica(NAME, INCARNATION)) is None
    assert list(directories.replicas()) == []


def test_the_longest_names_can_be_set_aside(directories: Directories) -> None:
    place = directories.create("a" * 190, "b" * 200, NODE)
    assert directories.set_aside(place) is not None


def test_directory_counts_as_a_replica_only_with_a_matching_marker(
    directories: Directories,
) -> None:
    path = with_raft_state(directories)
    assert [directories.replica(*names).path for names in directories.marked()] == [path]
    path.rename(path.with_name("s1-8-0000"))
    assert directories.marked() == [], "its marker names another one"
    (path.with_name("s1-8-0000") / "marker").unlink()
    assert directories.marked() == []


def test_directory_with_only_an_origin_file_is_listed_but_is_no_replica(
    directories: Directories,
) -> None:
    """Otherwise its rows would stay for ever on a node that has lost its store."""
    files = directories.replica("shop_users", "s1-8-0000")
    files.rqlite.mkdir(parents=True)
    assert directories.marked() == []
    files.database.touch()
    assert directories.marked() == [(files.name, files.incarnation)]
    assert directories.marked(with_raft_log={files.incarnation}) == []
    files.raft_log.touch()
    assert directories.marked() == []


def test_listing_of_replicas_ignores_unrelated_files_and_links(directories: Directories) -> None:
    with_raft_state(directories)
    (directories.data_dir / "README.txt").write_text("hello")
    (directories.data_dir / "node.sqlite").write_text("hello")
    (directories.data_dir / "elsewhere").symlink_to("/")
    (directories.data_dir / NAME / "note.md").write_text("hello")
    assert [(files.name, files.incarnation) for files in directories.replicas()] == [
        (NAME, INCARNATION)
    ]


def test_P34_wal_counts_as_empty_when_it_is_absent_or_has_no_bytes(
    directories: Directories,
) -> None:
    place = directories.create(NAME, INCARNATION, NODE)
    wal = place.rqlite / "db.sqlite-wal"
    assert place.wal_empty
    wal.write_bytes(b"")
    assert place.wal_empty
    wal.write_bytes(b"x")
    assert not place.wal_empty


def test_R61_unusable_data_directory_gives_a_one_line_error_with_its_cause(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    for data in (tmp_path / "file", tmp_path / "file" / "data", Path("/proc/torpor-data")):
        with pytest.raises(
            DirectoryUnusable, match=r"cannot be written \(.+\): set node.data_dir"
        ) as caught:
            Directories(data).prepare()
        assert "\n" not in str(caught.value)


def test_no_other_user_may_enter_the_data_directory(tmp_path: Path) -> None:
    place = tmp_path / "data"
    place.mkdir(mode=0o755)
    Directories(place).prepare()
    assert stat.S_IMODE(place.stat().st_mode) == 0o700
