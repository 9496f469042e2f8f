"""What must hold in every scenario: no acknowledged write is lost, one node serves at a time, and both copies return to the in-sync set."""

import itertools
import re
import time

from rig import a, acks, address_changes, b, require, say, wait_for

IN_SYNC = "cs:Connected .* ds:UpToDate/UpToDate"
WATCH = 20  # seconds to watch for something that must not happen: several times as long as a failover
EVENT_DELAY = 2  # seconds by which a busy guest may report an address late


def other(node):
    return b if node is a else a


def drbd(node):
    return node.run("grep -A 2 cs: /proc/drbd")[1]


def status(node):
    return node.run("hastmonctl status")[1]


def wait_for_status(node, pattern):
    return wait_for(f"the status on {node} shows /{pattern}/", lambda: re.search(pattern, status(node)))


def wait_for_writes(*nodes, count=10):
    """Waits for new acknowledgements from these nodes, by default a or b. Returns the first."""
    nodes, known = nodes or (a, b), len(acks)

    def arrived():
        new = [ack for ack in acks[known:] if ack.node in nodes]
        return len(new) >= count and new[0]

    return wait_for(f"{' or '.join(map(str, nodes))} acknowledges writes", arrived, 0.02)


def wait_until_in_sync():
    """Returns the primary and the standby."""
    wait_for("DRBD is in sync", lambda: all(re.search(IN_SYNC, drbd(node)) for node in (a, b)))

    def ready():
        for node in a, b:
            if "ro:Primary" in drbd(node) and f"{other(node)}: streaming, in sync" in status(node):
                return all(each.run("hastmonctl status --probe")[0] == 0 for each in (a, b)) and (node, other(node))
        return None

    return wait_for("hastmon is ready for a failover", ready)


def lost_writes(node, command="cat /srv/files/*.log"):
    # A write that is acknowledged during the command may be missing from its output.
    acknowledged = {ack.record for ack in acks[:]}
    require(acknowledged, "no write was acknowledged")
    return acknowledged - set(re.findall(r"\w{8}-\d{6}", node.do(command)))


def require_all_writes(node, *command):
    lost = lost_writes(node, *command)
    require(not lost, f"{node} lacks {len(lost)} of {len(acks)} acknowledged writes: {sorted(lost)[:10]}")
    say(f"{node} has all {len(acks)} acknowledged writes")


def require_one_at_a_time():
    """No writer acknowledges anything after a writer on the other node has begun to, and the address is on one node."""
    first = {}
    latest_start = {a: 0, b: 0}
    for ack in acks[:]:
        if ack.node in (a, b):
            began = first.setdefault(ack.record[:8], ack.time)
            latest_start[ack.node] = max(latest_start[ack.node], began)
            require(latest_start[other(ack.node)] < began, f"{ack.node} acknowledged {ack.record} after {other(ack.node)} had taken over")
    holders = set()
    for (at, node, has_it), (until, _, _) in itertools.pairwise([*address_changes, (time.monotonic(), None, None)]):
        (holders.add if has_it else holders.discard)(node)
        require(len(holders) < 2 or until - at < EVENT_DELAY, f"both nodes had the address for {until - at:.1f} s")
    require(len(holders) == 1, f"the address is on {holders or 'no node'}")


def require_no_start(*nodes):
    say(f"watching that nothing starts on {' or '.join(map(str, nodes))}")
    known = len(acks)
    for _ in range(WATCH):
        for node in nodes:
            require("ro:Primary" not in drbd(node), f"{node} was promoted")
        time.sleep(1)
    require(not any(ack.node in nodes for ack in acks[known:]), "a write was acknowledged")


def settle():
    """Ends a scenario, without a command that would repair anything. Returns the primary and the standby."""
    primary, standby = wait_until_in_sync()
    wait_for_writes(primary)
    wait_for("a node has the address", lambda: any({node: has_it for _, node, has_it in address_changes[:]}.values()))
    require_all_writes(primary)
    require_one_at_a_time()
    return primary, standby
