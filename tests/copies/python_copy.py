"""Opens one local copy, and runs each line of its input on it. See :mod:`tests.copies.clients`."""

import json
import sys

import libsql
import turso.sync

kind, path, url, token, _ = sys.argv[1:]
for line in sys.stdin:
    verb, text = json.loads(line)
    result = None
    try:
        if verb == "open" and kind == "pyturso":
            db = turso.sync.connect(path, url, auth_token=token)
        elif verb == "open":
            db = libsql.connect(path, sync_url=url, auth_token=token)
            db.sync()
        elif verb == "sync":
            result = db.pull()
        elif verb == "push":
            db.push()
        elif verb == "write":
            db.executescript(text)
            db.commit()
        else:
            result = db.execute(text).fetchall()
        print(json.dumps({"ok": result}), flush=True)
    except Exception as error:  # noqa: BLE001 (the test gets it)
        print(json.dumps({"error": repr(error)}), flush=True)
