"""What a worker and its sandboxes both know about SQL, and the SQL that goes to rqlited.

:mod:`lexer` splits and classifies texts, :mod:`messages` has the requests to a sandbox and its
change sets, and :mod:`batch` writes a change set as one request to rqlited.
"""
