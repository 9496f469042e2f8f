// Reconstructs from the events of all nodes where a resource ran, and why it did not.
//
// A period is { kind, node, from, to, reasons }. Its kind is "run", "gap" or "unknown". A node that has failed recorded
// no end, and its history may be out of reach, so the votes and takeovers of the other nodes fill in for it.

// A reason belongs to a gap that begins at most this much later.
const REASON_LEAD_MS = 2000;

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

  /** Ends the run on `node`. If nothing is known yet, that run began before the first event. */
  end(node, at) {
    if (this.list.length === 1) Object.assign(this.last, { kind: "run", node });
    if (this.last.node === node) this.begin("gap", null, at);
  }

  explain(event) {
    (this.last.kind === "gap" ? this.last.reasons : this.recent).push(event);
  }
}

function onState(periods, { node, unix_ms, old, new: state }, lastEventAt) {
  if (state === "run") periods.begin("run", node, unix_ms);
  else if (old === "run") {
    const hasFailed = state !== "stopping";
    if (hasFailed) periods.explain({ node, unix_ms, text: state === "stopped" ? "the service exited" : "the status check failed" });
    periods.end(node, unix_ms);
  } else if (periods.last.node === node) {
    // The host was restarted, and nothing shows when it went down.
    periods.begin("unknown", null, lastEventAt);
    periods.begin("gap", null, unix_ms);
    periods.explain({ node, text: "found stopped after a restart" });
  }
}

/** Makes the last period agree with the present state, which is newer than the history. */
function reconcile(periods, view, resource) {
  const ago = (seconds) => view.unix_ms - (seconds ?? 0) * 1000;
  if (resource.runs_on) periods.begin("run", resource.runs_on, ago(resource.running_seconds));
  else {
    const silent = view.nodes.find((node) => node.name === periods.last.node)?.silent_seconds;
    periods.begin(resource.health === "unknown" ? "unknown" : "gap", null, ago(silent));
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
  // Until when the events of each unreachable node are known.
  const knownUntil = new Map(past.missing.map((name) => [name, events.findLast(({ node }) => node === name)?.unix_ms ?? 0]));
  let lastHolder = null;
  let lastEventAt = past.since_ms;
  for (const event of events) {
    const { kind, node, unix_ms } = event;
    if (kind === "state_changed") {
      if (!isWitness(node)) onState(periods, event, lastEventAt);
    } else if (kind === "vote_given") {
      // A vote that went to the loser of an election does not end a run that its own node has recorded.
      const isFree = periods.last.kind !== "run" || knownUntil.has(periods.last.node);
      if (isFree && unix_ms > knownUntil.get(event.peer)) periods.begin("run", event.peer, unix_ms);
    } else if (kind === "vote_freed") {
      lastHolder = event.peer;
    } else {
      const previous = periods.last.node ?? lastHolder;
      if ("silent_ms" in event && previous && previous !== node) periods.end(previous, unix_ms - event.silent_ms);
      if (event.text) periods.explain(event);
    }
    if (node === periods.last.node && kind === "state_changed") lastEventAt = unix_ms;
  }
  reconcile(periods, view, resource);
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
