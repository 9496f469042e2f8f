// Checks the timeline for histories that are hard to produce with real nodes. Evaluates to the list of failures.
Promise.all([import("/periods.js"), import("/timeline.js")]).then(([{ periodsOf }, { timeline }]) => {
  const event = (kind, second, node, more) => ({ kind, unix_ms: second * 1000, node, ...more });
  const state = (second, node, old, next) => event("state_changed", second, node, { old, new: next });
  const started = (second, node) => state(second, node, "starting", "run");
  const takeover = [
    event("vote_freed", 50, "b", { peer: "a" }),
    event("role_changed", 50, "b", { silent_ms: 3000 }),
    started(51, "b"),
  ];
  const command = (second, node) => event("commanded", second, node, { text: "switchover", is_planned: true });
  const handover = [started(9, "b"), state(45, "b", "run", "stopping"), started(46, "a"), command(46.1, "b")];
  // Each case has the events, the nodes whose history is missing, and the expected periods with their start times and reasons.
  const cases = {
    "no history": [[], [], "unknown 0, b 90"],
    "a primary from before the history fails": [takeover, ["a"], "a 0, gap 47, b 51"],
    "votes stand in for a lost history": [[event("vote_given", 9, "w", { peer: "a" }), ...takeover], ["a"], "unknown 0, a 9, gap 47, b 51"],
    "a history ends before the start": [
      [event("vote_given", 9, "w", { peer: "a" }), state(10, "a", "unknown", "stopped"), ...takeover],
      ["a"],
      "unknown 0, a 10, gap 47, b 51",
    ],
    "the witness is cut off": [[started(9, "b"), event("vote_freed", 20, "w", { peer: "b" }), started(30, "w")], [], "unknown 0, b 9"],
    "the daemon restarts": [[started(9, "b"), state(20, "b", "unknown", "run")], [], "unknown 0, b 9"],
    "all hosts lose power": [[started(9, "b"), state(40, "b", "unknown", "stopped"), started(45, "b")], [], "unknown 0, b 9, unknown 9, gap 40 found stopped after a restart, b 45"],
    "a failure follows a switchover": [[...handover, ...takeover], [], "unknown 0, b 9, gap 45 switchover, a 46, gap 47, b 51"],
    "another command precedes a switchover": [
      [handover[0], event("commanded", 44, "w", { text: "role" }), command(44.9, "b"), ...handover.slice(1, 3), ...takeover],
      [],
      "unknown 0, b 9, gap 45 switchover, a 46, gap 47, b 51",
    ],
    "a command is given during a failure": [[started(9, "a"), command(48, "b"), ...takeover], [], "unknown 0, a 9, gap 47, b 51"],
    "the old primary thaws late": [[started(9, "a"), ...takeover, state(60, "a", "run", "stopping")], [], "unknown 0, a 9, gap 47, b 51"],
  };
  const view = { unix_ms: 100_000, nodes: [{ name: "w", witness: true }] };
  const resource = { runs_on: "b", running_seconds: 10, nodes: [] };
  const failures = Object.entries(cases).flatMap(([name, [events, missing, expected]]) => {
    const periods = periodsOf(view, { since_ms: 0, missing }, resource, events);
    const found = periods.map(({ kind, node, from, reasons }) => [node ?? kind, from / 1000, ...reasons.map(({ text }) => text)].join(" ")).join(", ");
    return found === expected ? [] : [`${name}: ${found}`];
  });
  // Each case has the events, the markers, and words of the newest entry.
  const lost = (second) => [event("address_lost", second, "b", { text: "gone" }), state(second, "b", "run", "unknown"), started(second + 0.5, "b")];
  const restart = [state(20, "b", "run", "stopping"), started(21, "b")];
  const drawings = [
    [[...lost(20), ...lost(21), ...lost(80)], "marker critical 3, marker critical shared 2×", "lost an address on bdown 0.50 sb: gone"],
    [[command(12, "b"), ...restart], "marker planned 1", "restarted on b"],
    [[event("probe_failed", 19.9, "b", { text: "check" }), ...restart], "marker critical 1", "restarted on b"],
    [[state(20, "b", "run", "stopped"), started(21, "b")], "marker critical 1", "failed and recovered on b"],
  ];
  for (const [events, expected, words] of drawings) {
    const past = { since_ms: 0, missing: [], events: [started(9, "b"), ...events].map((it) => ({ ...it, resource: "r" })) };
    const [bars, list] = timeline(view, past, [{ ...resource, name: "r" }], { ms: 100_000, tickMs: 60_000 }, new Set(), 300);
    const markers = [...bars.querySelectorAll(".marker")].map((it) => `${it.classList} ${it.lastChild.textContent}`).join(", ");
    const entry = list.querySelector("li").textContent;
    if (markers !== expected || !entry.includes(words)) failures.push(`${markers}: ${entry}`);
  }
  // The primary is lost, and no other node may take over.
  const outage = { ...resource, name: "r", runs_on: null, health: "unknown" };
  const past = { since_ms: 0, missing: ["b"], events: [{ ...started(9, "b"), resource: "r" }] };
  const silent = { ...view, nodes: [{ name: "b", silent_seconds: 70, witness: false }] };
  const [bars, list] = timeline(silent, past, [outage], { ms: 100_000, tickMs: 60_000 }, new Set(), 900);
  const shown = `${bars.querySelector(".gap.critical text")?.textContent}: ${list.textContent}`;
  if (!/^not known to run: .*r last heard on bnot known to run, /.test(shown)) failures.push(shown);
  return failures;
});
