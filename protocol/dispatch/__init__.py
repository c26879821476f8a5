"""Handles the inputs that concern several features, and decides which feature gets each.

These files are a layer above the features: they import several features, and no feature imports
them.

- ``boot`` rebuilds the node's state from its stored rows after a restart.
- ``shutdown`` hands the node's leaders over before it exits.
- ``requests`` handles a worker's request for a database: it serves, wakes, creates or routes.
- ``outcomes`` passes the result of an effect to the operation that waits for it.
- ``reconcile`` brings the local replica in line with a record or another member's status.
- ``schedule`` decides which databases are repaired next, whether they are awake or not.
"""
