"""The scenarios: where they take place, which faults they draw from, and what has to hold in them."""
from __future__ import annotations

from dataclasses import dataclass

ONE_REGION = 1
THREE_REGIONS = 3


@dataclass(frozen=True)
class Scenario:
    """What a run is made of."""

    name: str
    faults: tuple[str, ...]
    # The longest time in which no call of any client may have succeeded, in ms.
    gap_max_ms: int
    # The longest time from a grant to the answer of a call that is open, in ms. 0 where faults cut off callers or nodes,
    # and it is not judged.
    told_max_ms: int = 0
    regions: int = ONE_REGION
    # Of one region; and those that may become its nodes in the run.
    nodes: int = 3
    strangers: int = 0
    # Each node's data lies on a file system of its own.
    has_disks: bool = False
    # The longest time between two checkpoints. What is older than two of them is in no log.
    checkpoint_interval: str = "1m"
    # Leases with much metadata that are held all the time, so that a snapshot takes a while.
    ballast: int = 0
    # Callers a second, of all clients.
    rate: float = 120.0
    # However long each takes.
    faults_min: int = 2
    # Too few callers for a limit to be reached.
    is_quiet: bool = False
    # Leaders must have changed: the run does nothing else.
    changes_leaders: bool = False
    # The first node is founded as the version before, and keeps its groups at that feature level.
    has_older_node: bool = False
    # Something goes wrong while the cluster is formed: scripts/sim/foundings.py.
    has_rough_founding: bool = False
    # The workload is that of sharing_workload.py.
    has_sharing: bool = False
    # The tenants of budget_workload.py run beside the other clients.
    has_budgets: bool = False
    # The tenants of copies_workload.py run in all regions, and the other clients only probe the cluster.
    has_copies: bool = False


_COPIES = Scenario("copies", ("isolate_region", "cut_regions", "cut_link", "kill_region", "global_leader", "regional_leader", "tenant_caps",
                              "tenant_pause"), 30_000, regions=THREE_REGIONS, rate=1.0, faults_min=1, is_quiet=True, has_copies=True)

SCENARIOS = {each.name: each for each in (
    Scenario("leaders", ("kill_leader", "voter_restart", "middle_restart", "transfer_storm", "pause", "kill_any"), 6_000,
             changes_leaders=True, has_budgets=True),
    Scenario("crashes", ("kill_all", "rolling_kill", "rolling_restart", "kill_any"), 10_000, changes_leaders=True, has_budgets=True),
    Scenario("cuts", ("one_way", "minority", "bridge", "rejoin", "long_cut"), 6_000, changes_leaders=True, has_budgets=True),
    Scenario("loss", ("loss", "reorder", "kill_any", "minority"), 10_000),
    Scenario("bandwidth", ("slow_link",), 10_000, faults_min=1),
    Scenario("power", ("power_cut",), 12_000, has_disks=True),
    Scenario("disks", ("full_disk", "slow_disk", "failed_fsync", "power_cut"), 12_000, has_disks=True),
    Scenario("damage", ("damage",), 6_000, checkpoint_interval="2s"),
    Scenario("clocks", ("clocks", "pause", "pause_others"), 8_000),
    Scenario("clients", ("dead_clients", "limits_change", "kill_leader", "fast_holder"), 6_000, faults_min=4),
    Scenario("rough", ("crowd", "readers"), 6_000),
    Scenario("snapshots", ("snapshot",), 10_000, checkpoint_interval="1s",
             ballast=800),
    Scenario("five", ("kill_two", "rolling_kill"), 8_000, nodes=5, changes_leaders=True),
    Scenario("members", ("replace", "grow", "kill_leader"), 8_000, strangers=12),
    Scenario("versions", ("older_version", "kill_leader"), 8_000, has_older_node=True, faults_min=4),
    Scenario("regions", ("cut_region", "cut_regions", "kill_region", "distance", "global_leader"), 8_000,
             regions=THREE_REGIONS, rate=90.0),
    Scenario("links", ("cut_link", "dead_voter"), 8_000, regions=THREE_REGIONS, rate=90.0),
    Scenario("sharing", ("kill_leader", "kill_all", "rolling_restart", "minority", "transfer_storm"), 10_000, rate=60.0,
             changes_leaders=True, has_sharing=True),
    _COPIES,
)}

# What `make chaos` runs: a few of each kind, for seconds each.
SHORT = ("leaders", "cuts", "power", "clients", "snapshots", "regions")

# On the simulated machine time costs nothing, and work does: fewer callers, and smaller quotas for them.
_RATE = 30.0
# So few that a node which is cut off for a second may lack nothing, so that others may elect it.
_RATE_QUIET = 0.5
# For runs of minutes.
_RATE_LONG = 8.0

# What scripts/sim plays. Nobody is late there, so the bounds are those of the cluster alone.
SIMULATED = {each.name: each for each in (
    Scenario("leaders", ("kill_leader", "voter_restart", "middle_restart", "transfer_storm", "pause", "kill_any"), 6_000, rate=_RATE),
    Scenario("crashes", ("crash_point", "crash_point", "kill_all", "rolling_kill", "rolling_restart"), 10_000, rate=_RATE,
             has_disks=True, checkpoint_interval="2s"),
    Scenario("cuts", ("one_way", "minority", "bridge", "rejoin", "long_cut", "loss", "pause_others", "fast_holder"), 10_000, rate=_RATE),
    Scenario("power", ("power_cut", "crash_point", "slow_disk", "failed_fsync", "no_room", "forgotten_vote"), 12_000, has_disks=True, rate=_RATE,
             checkpoint_interval="3s", has_budgets=True),
    Scenario("snapshots", ("snapshot", "broken_snapshot"), 10_000, checkpoint_interval="1s", ballast=40, rate=_RATE, has_budgets=True),
    Scenario("clients", ("dead_clients", "limits_change", "kill_leader", "clocks", "late_return", "no_return"), 6_000, 2_000, rate=_RATE),
    Scenario("quiet", ("middle_restart", "voter_restart", "one_way"), 30_000, rate=_RATE_QUIET, is_quiet=True),
    Scenario("members", ("replace", "grow", "kill_leader"), 8_000, 2_000, strangers=12, rate=_RATE, has_budgets=True),
    Scenario("regions", ("cut_region", "cut_regions", "kill_region", "distance", "global_leader"), 8_000,
             regions=THREE_REGIONS, rate=_RATE),
    Scenario("links", ("cut_link", "dead_voter"), 8_000, regions=THREE_REGIONS, rate=_RATE),
    Scenario("founding", ("moving_name", "global_leader"), 8_000, regions=THREE_REGIONS, rate=_RATE, has_rough_founding=True),
    Scenario("names", ("moving_name", "broken_creation", "long_region_cut"), 30_000, regions=THREE_REGIONS, nodes=1, rate=_RATE_QUIET, is_quiet=True,
             checkpoint_interval="1h"),
    Scenario("steps", ("at_a_step",), 12_000, rate=_RATE, strangers=2, has_disks=True, checkpoint_interval="1h", faults_min=5, has_rough_founding=True),
    Scenario("outages", ("outage",), 12_000, rate=_RATE_LONG, is_quiet=True, faults_min=3),
    _COPIES,
)}
