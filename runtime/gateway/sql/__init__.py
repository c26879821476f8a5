"""What a worker and its sandboxes both know about SQL, and the SQL that goes to rqlited.

- ``lexer``: splits and classifies statements. ``functions``: what SQL has beyond SQLite.
- ``messages``: requests to a sandbox, and change sets. ``sets`` and ``plans``: migrations.
- ``batch``: a change set as fenced requests to rqlited. ``responses``: rqlited's errors.
"""
