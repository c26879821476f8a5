"""A notebook on the package ``libsql``. It needs DATABASE_URL and DATABASE_TOKEN."""

import os

import libsql

connection = libsql.connect(os.environ["DATABASE_URL"], auth_token=os.environ["DATABASE_TOKEN"])
connection.execute("CREATE TABLE IF NOT EXISTS notes (title TEXT PRIMARY KEY, body BLOB)")

connection.executemany("REPLACE INTO notes VALUES (?, ?)", [("one", b"\x01"), ("two", b"\xff")])
connection.commit()

connection.execute("DELETE FROM notes")
connection.rollback()

for title, body in connection.execute("SELECT * FROM notes ORDER BY title").fetchall():
    print(title, body.hex())
connection.close()
