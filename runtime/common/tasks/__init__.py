"""The messages between a node and the sandboxes of a scan (:mod:`runtime.node.scans`).

``scans`` says what a feature has to declare for a scan. ``fleet`` declares the query across
databases, and ``migrations`` the rehearsal of migrations.
"""
