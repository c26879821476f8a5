"""What a worker and its sandboxes both know about SQL, and the SQL that goes to rqlited.

- ``lexer``: splits and classifies statements. ``definitions``: which ones rqlited can store.
- ``messages``: requests to a sandbox, and change sets. ``sets`` and ``plans``: migrations.
- ``batch``: a change set as one fenced request to rqlited. ``responses``: rqlited's errors.
"""
