"""A database with what a copy of ordinary tables would lose: its setting and virtual tables."""

from __future__ import annotations

from tests.launcher import Node

SCRIPT = """
CREATE TABLE parent (id INTEGER PRIMARY KEY);
CREATE TABLE child (parent REFERENCES parent, root DEFAULT (sqrt(4)));
CREATE VIRTUAL TABLE words USING fts5(body);
CREATE VIRTUAL TABLE vectors USING vec0(embedding float[2], label TEXT, +note TEXT, chunk_size=8);
CREATE VIEW distances AS SELECT vec_distance_l2(embedding, '[0,0]') FROM vectors;
CREATE TRIGGER indexed AFTER INSERT ON child BEGIN INSERT INTO words VALUES ('child'); END;
INSERT INTO vectors (rowid, embedding, label, note)
    WITH n(i) AS (SELECT 1 UNION SELECT i + 1 FROM n LIMIT 20)
    SELECT i, json_array(i, 0), 'label', 'note' FROM n;
DELETE FROM vectors WHERE rowid = 17;
INSERT INTO words VALUES ('first');
PRAGMA user_version = 7;
"""
NEAREST = "SELECT rowid FROM vectors WHERE embedding MATCH '[17.2,0]' AND k = 2"


async def create(node: Node, database: str) -> None:
    await node.execute(database, SCRIPT)
    async with node.client() as client:
        body = {"database": database, "foreign_keys": False}
        reply = await client.post("/v1/database/settings", json=body)
    assert reply.status_code == 200, reply.text


async def check(node: Node, database: str) -> None:
    """Check that the database has everything that :func:`create` has made, and that all of it can
    be written. This changes the database."""
    assert await node.rows(database, "PRAGMA foreign_keys") == [{"foreign_keys": 0}]
    assert await node.rows(database, "PRAGMA user_version") == [{"user_version": 7}]
    assert await node.rows(database, NEAREST) == [{"rowid": 18}, {"rowid": 16}]
    await node.execute(database, "INSERT INTO child (parent) VALUES (404)")
    await node.execute(database, "INSERT INTO vectors (embedding, label) VALUES ('[17,0]', '')")
    assert await node.rows(database, NEAREST) == [{"rowid": 21}, {"rowid": 18}]
    found = await node.rows(database, "SELECT body FROM words('first OR child') ORDER BY rowid")
    assert found == [{"body": "first"}, {"body": "child"}]
    assert await node.rows(database, "PRAGMA integrity_check") == [{"integrity_check": "ok"}]
