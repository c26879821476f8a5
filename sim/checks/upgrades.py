"""Checks that no node uses a protocol version that another node cannot read (P75)."""

from __future__ import annotations

from protocol.cluster.upgrade import KEY
from protocol.wire.versions import ClusterVersion
from sim.violation import Violation
from sim.world import wire
from sim.world.site import Site
from sim.world.world import World


def _stored(machine: Site) -> ClusterVersion | None:
    row = machine.disk.rows.get(KEY)
    return None if row is None else wire.decode_row(row)


def durable(machine: Site, row: ClusterVersion) -> None:
    """Check a cluster version that is becoming durable. When the first node activates a version,
    every node that it knows must have prepared that version. Otherwise such a node could start with
    a release that cannot read it."""
    before = _stored(machine)
    if before is None or row.active <= before.active:
        return
    stored = {name: _stored(site) for name, site in machine.sites.items()}
    if any(versions is not None and versions.active >= row.active for versions in stored.values()):
        return
    for name, their_versions in stored.items():
        must_have_prepared = (
            f"known/{name}" in machine.disk.rows and not machine.sites[name].lost_data
        )
        if must_have_prepared and (their_versions is None or their_versions.prepared < row.active):
            raise Violation(
                "P75", f"{machine.name} uses version {row.active}; {name} has {their_versions}"
            )


def check(world: World) -> None:
    """Check that the running nodes of a cluster use one version once all faults are over. An
    upgrade that was begun must be finished, unless a known node does not speak the new version."""
    for cluster in world.clusters.values():
        states = [
            machine.node.engine.state for machine in cluster if machine.node and machine.node.alive
        ]
        versions = {(state.versions.prepared, state.versions.active) for state in states}
        support_newest = {
            state.config.peer for state in states if state.versions.newest >= max(versions)[0]
        }
        if len({active for _, active in versions}) > 1 or (
            all(support_newest.issuperset(state.known) for state in states)
            and any(prepared != active for prepared, active in versions)
        ):
            raise Violation("P75", f"at the end, (prepared, active) are {sorted(versions)}")
