// Reconstructs from the events of all nodes where a resource ran, and why it did not.
//
// A period is { kind, node, from, to, reasons, isPlanned, isUncertain }. Its kind is "run", "gap" or "unknown". A node that has failed recorded
// no end, and its history may be out of reach, so the votes and takeovers of the other nodes fill in for it.

// A reason belongs to a gap that begins at most this much later, or has ended at most this much earlier.
const REASON_LEAD_MS = 2000;
// A command may prepare its stop for this long. It counts as the reason only if the stop has no other.
const COMMAND_LEAD_MS = 60_000;
// These events name the part that has ended a run.
const PART_EVENTS = ["part_failed", "address_lost"];

class Periods {
  constructor(from) {
    this.list = [{ kind: "unknown", node: null, from, reasons: [] }];
    this.recent = [];
  }

  get last() {
    return this.list.at(-1);
  }

  begin(kind, node, at) {
    if (this.last.kind === kind && this.last.node === node) return;
    const reasons = this.recent.splice(0).filter((event) => kind === "gap" && event.unix_ms >= at - REASON_LEAD_MS);
    this.last.to = Math.max(at, this.last.from);
    this.list.push({ kind, node, from: this.last.to, reasons });
  }

  /** Ends the run on `node`. If nothing is known yet, that run began before the first event. `wasStopped`: hastmon ended it. */
  end(node, at, wasStopped = false) {
    if (this.list.length === 1) Object.assign(this.last, { kind: "run", node });
    if (this.last.node !== node) return;
    const command = wasStopped && this.recent.find(({ kind, unix_ms }) => kind === "commanded" && unix_ms >= at - COMMAND_LEAD_MS);
    this.begin("gap", null, at);
    Object.assign(this.last, { wasStopped, command });
  }

  /** Ends the run on a node that fell silent. Nothing that the other nodes did before is a reason for that. */
  endInSilence(node, at) {
    this.recent = this.recent.filter((event) => event.node === node);
    this.end(node, at);
  }

  explain(event) {
    const [before, gap] = [this.list.at(-3), this.list.at(-2)];
    // A node records a handover when its worker has exited, which can be after the start on the other node.
    const isLate = gap?.kind === "gap" && event.node === before.node && event.node !== this.last.node && event.unix_ms < gap.to + REASON_LEAD_MS;
    // A command for the whole node can explain only a stop that follows it on that node.
    if (event.resource === null && event.node !== this.last.node) return;
    // Of the commands before a gap, only the last counts as its cause.
    if (event.kind === "commanded") this.recent = this.recent.filter(({ kind }) => kind !== "commanded");
    if (isLate) gap.reasons.push(event);
    else (this.last.kind === "gap" ? this.last.reasons : this.recent).push(event);
  }
}

function onState(periods, { node, unix_ms, old, new: state }, lastEventAt) {
  if (state === "run") periods.begin("run", node, unix_ms);
  else if (old === "run") {
    const hasFailed = state !== "stopping";
    const isExplained = periods.recent.some((event) => event.node === node && PART_EVENTS.includes(event.kind));
    if (hasFailed && !isExplained) periods.explain({ node, unix_ms, text: state === "stopped" ? "the service exited" : "the status check failed" });
    periods.end(node, unix_ms, !hasFailed);
  } else if (periods.last.node === node) {
    // The host was restarted, and nothing shows when it went down.
    periods.begin("unknown", null, lastEventAt);
    periods.begin("gap", null, unix_ms);
    periods.explain({ node, text: "found stopped after a restart" });
  }
}

/** Whether a gap began with an orderly stop, and none of its reasons is a failure. A takeover without a wait follows a release. */
function isPlanned({ wasStopped, reasons }) {
  const isOrderly = (reason) => reason.is_planned || reason.silent_ms === 0;
  return Boolean(wasStopped) && reasons.length > 0 && reasons.every(isOrderly);
}

/** Makes the last period agree with the present state, which is newer than the history. */
function reconcile(periods, view, resource) {
  const ago = (seconds) => view.unix_ms - (seconds ?? 0) * 1000;
  if (resource.runs_on) periods.begin("run", resource.runs_on, ago(resource.running_seconds));
  else {
    const silent = view.nodes.find((node) => node.name === periods.last.node)?.silent_seconds;
    periods.begin("gap", null, ago(silent));
    // The resource may still run on an unreachable node.
    periods.last.isUncertain = resource.health === "unknown";
  }
  periods.last.to = Math.max(view.unix_ms, periods.last.from);
}

/** The periods of a resource, oldest first. `events` are those of this resource. */
export function periodsOf(view, past, resource, events) {
  const periods = new Periods(past.since_ms);
  // A witness records the state in the whole cluster as its own. If a node's role is unknown, only a start rules that out.
  const starters = new Set(events.filter(({ old }) => old === "starting").map(({ node }) => node));
  const isWitness = (name) =>
    view.nodes.some((node) => node.name === name && (node.witness ?? !starters.has(name))) ||
    resource.nodes.some(({ node, role }) => node === name && ["witness", "watchdog"].includes(role));
  // The index of the last known event of each unreachable node.
  const lastKnown = new Map(past.missing.map((name) => [name, events.findLastIndex(({ node }) => node === name)]));
  let lastHolder = null;
  // The node that got the latest vote, until a start is recorded or the vote is freed.
  let elected = null;
  let lastEventAt = past.since_ms;
  for (const [at, event] of events.entries()) {
    const { kind, node, unix_ms } = event;
    if (kind === "state_changed") {
      if (!isWitness(node)) onState(periods, event, lastEventAt);
      if (event.new === "run" && !isWitness(node)) elected = null;
    } else if (kind === "vote_given") {
      // A vote that went to the loser of an election does not end a run that its own node has recorded.
      const isFree = periods.last.kind !== "run" || lastKnown.has(periods.last.node);
      if (isFree && at > lastKnown.get(event.peer)) periods.begin("run", event.peer, unix_ms);
      elected = event.peer;
    } else if (kind === "vote_freed") {
      lastHolder = event.peer;
      if (elected === event.peer) elected = null;
    } else {
      const previous = periods.last.node ?? lastHolder;
      const isTakeover = "silent_ms" in event && previous && previous !== node;
      if (isTakeover && event.silent_ms > 0) periods.endInSilence(previous, unix_ms - event.silent_ms);
      else if (isTakeover) periods.end(previous, unix_ms);
      if (event.text) periods.explain(event);
    }
    // The history of this node was last read between its election and its start.
    if (at === lastKnown.get(node) && node === elected && periods.last.kind !== "run") periods.begin("run", node, unix_ms);
    if (node === periods.last.node && kind === "state_changed") lastEventAt = unix_ms;
  }
  reconcile(periods, view, resource);
  for (const period of periods.list) {
    if (period.command && !period.reasons.length) period.reasons.push(period.command);
    period.isPlanned = isPlanned(period);
  }
  return periods.list;
}

/** The interruptions and moves in a list of periods, each with the nodes before and after it. */
export function incidentsOf(periods) {
  return periods.flatMap((period, at) => {
    const [before, after] = [periods[at - 1], periods[at + 1]];
    if (period.kind === "gap") return [{ ...period, before: before?.node, after: after?.node, isOpen: !after }];
    const isMove = period.kind === "run" && before?.kind === "run";
    return isMove ? [{ from: period.from, to: period.from, reasons: [], before: before.node, after: period.node }] : [];
  });
}
