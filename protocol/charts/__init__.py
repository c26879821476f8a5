"""The engine's six state machines, declared with python-statemachine.

Only a declared transition changes the state of a machine. Each replica has its own instance of each
of the first five:

- ``lifecycle``: what the database is doing on this node. Users see this state.
- ``process``: its rqlited process.
- ``election``: that process's part in Raft's elections.
- ``hibernation``: this member's part in one attempt to hibernate.
- ``membership``: the change of members that this node runs as the Raft leader.
- ``reconfiguration``: the end of a generation that this node coordinates.

``compiler`` turns a declaration into the table that the engine uses.
"""

from typing import Final

from protocol.charts.election import ELECTION
from protocol.charts.hibernation import HIBERNATION
from protocol.charts.lifecycle import LIFECYCLE
from protocol.charts.membership import MEMBERSHIP
from protocol.charts.process import PROCESS
from protocol.charts.reconfiguration import RECONFIGURATION

CHARTS: Final = (LIFECYCLE, PROCESS, ELECTION, HIBERNATION, MEMBERSHIP, RECONFIGURATION)
