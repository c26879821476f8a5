"""Shows recordings or a scenario as one page, for somebody who was not there.

``story`` collects what the engines did, and ``arrows`` follows their messages. The browser draws it
with ``page.js``. Read ``command`` first.
"""
