// The timeline: one bar for each resource, and the list of interruptions with their reasons.

import { clock, colourOf, duration, fact, html, limited, nodeTag, note, someOf, svg } from "./elements.js";
import { incidentsOf, periodsOf } from "./periods.js";

const MINUTE = 60_000;
export const RANGES = [
  { id: "minutes", label: "5 minutes", ms: 5 * MINUTE, tickMs: MINUTE },
  { id: "hour", label: "Hour", ms: 60 * MINUTE, tickMs: 10 * MINUTE },
  { id: "day", label: "Day", ms: 24 * 60 * MINUTE, tickMs: 240 * MINUTE },
];

const MAX_BARS = 6;
const MAX_INCIDENTS = 4;
const MAX_REASONS = 2;
// Resources that make the same move within this time share one entry, because a failed node moves all of them.
const SAME_INCIDENT_MS = 15_000;
// A generous width of one character, to decide whether a label fits.
const CHARACTER_PIXELS = 13;
// The room that a marker needs, as a multiple of the font size.
const MARKER_REM = 2.2;

const percent = (share) => `${(share * 100).toFixed(2)}%`;

const classOf = ({ isPlanned }) => (isPlanned ? "planned" : "critical");

/** The markers of a bar, newest first. Incidents whose markers would be closer than `room` share the newest one's. */
function markersOf(incidents, scale, room) {
  const markers = [];
  for (const { from, group } of [...incidents].reverse()) {
    const [at, last] = [scale(from), markers.at(-1)];
    if (last && last.at - at < room) last.groups.push(group);
    else markers.push({ at, groups: [group] });
  }
  return markers;
}

function bar(view, { name, periods, incidents }, scale, width) {
  const room = (MARKER_REM * parseFloat(getComputedStyle(document.documentElement).fontSize)) / width;
  const block = ({ kind, node, from, to, isPlanned, isUncertain }) => {
    const [x, share] = [scale(from), scale(to) - scale(from)];
    const outage = isUncertain ? "not known to run" : "not running";
    const label = { run: node, gap: isPlanned ? "stopped" : outage, unknown: "no record" }[kind];
    return svg(
      "g",
      { run: `run ${colourOf(view, node)}`, gap: `gap ${classOf({ isPlanned })}`, unknown: "unknown" }[kind],
      svg("title", {}, `${label}: ${clock(from, view.unix_ms)} to ${clock(to, view.unix_ms)}`),
      svg("rect", { x: percent(x), width: percent(share), height: "100%" }),
      share * width > (label.length + 2) * CHARACTER_PIXELS && svg("text", { x: percent(x + share / 2), y: "50%" }, label),
    );
  };
  // A gap of seconds is narrower than a pixel, so each gets a marker with its number in the list.
  const marker = ({ at, groups }) => {
    const x = percent(at);
    const isShared = groups.length > 1;
    return svg(
      "g",
      `marker ${classOf({ isPlanned: groups.every((group) => group.isPlanned) })}${isShared ? " shared" : ""}`,
      svg("title", {}, groups.map((group) => `${group.number}. ${clock(group.from, view.unix_ms)} ${reasonOf(group)}`).join("\n")),
      svg("line", { x1: x, x2: x, y1: "-10%", y2: "110%" }),
      svg("circle", { cx: x, cy: "50%", r: isShared ? "1.05em" : "0.75em" }),
      svg("text", { x, y: "50%" }, isShared ? `${groups.length}×` : String(groups[0].number)),
    );
  };
  const visible = periods.filter(({ to }) => scale(to) > 0);
  const label = `${name}: ${visible.map(({ kind, node }) => node ?? kind).join(", then ")}`;
  return [
    html("strong", { title: name }, name),
    svg("svg", { class: "bar", role: "img", "aria-label": label }, visible.map(block), markersOf(incidents, scale, room).map(marker)),
  ];
}

function axis(now, range, scale, width) {
  const step = range.tickMs * (width < 600 ? 2 : 1);
  const local = now - new Date(now).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = now - (local % step); scale(at) > 0; at -= step) {
    const hasRoom = (1 - scale(at)) * width > 6 * CHARACTER_PIXELS;
    if (hasRoom) ticks.push(svg("text", { x: percent(scale(at)), y: "50%" }, clock(at).slice(0, "00:00".length)));
  }
  const end = svg("text", { class: "end", x: "100%", y: "50%" }, "now");
  return [html("span", ""), svg("svg", { class: "axis", "aria-hidden": true }, ticks, end)];
}

/** Groups and numbers the incidents of all resources, oldest first. Each incident gets a reference to its group. */
function groupIncidents(rows) {
  const all = rows.flatMap(({ name, incidents }) => incidents.map((incident) => ({ name, incident })));
  const groups = [];
  for (const { name, incident } of all.sort((one, other) => one.incident.from - other.incident.from)) {
    const isSame = (group) =>
      incident.from - group.from < SAME_INCIDENT_MS &&
      ["before", "after", "isOpen", "isPlanned", "isUncertain"].every((key) => group[key] === incident[key]) &&
      group.reasons[0]?.kind === incident.reasons[0]?.kind &&
      !group.names.includes(name);
    if (!groups.some(isSame)) groups.push({ ...incident, number: groups.length + 1, names: [], longestMs: 0 });
    incident.group = groups.find(isSame);
    incident.group.names.push(name);
    incident.group.longestMs = Math.max(incident.group.longestMs, incident.to - incident.from);
  }
  return groups;
}

function reasonOf({ reasons }) {
  // Each node's first event names the cause, and its later ones the consequences.
  const first = reasons.filter((event) => reasons.find(({ node }) => node === event.node) === event);
  // A takeover without a wait is only a consequence, and so is a command that was passed on to another node.
  const causes = first.filter((event, at) => at === 0 || (event.silent_ms !== 0 && event.kind !== "commanded"));
  return causes.slice(0, MAX_REASONS).map(({ node, text }) => `${node}: ${text}`).join(" · ") || "No reason was recorded.";
}

/** Says what has happened, to follow the names of the resources. */
function outcome(view, { before, after, reasons, wasStopped, isUncertain }) {
  const tag = (node) => nodeTag(view, node);
  if (isUncertain && !wasStopped) return before ? [" last heard on ", tag(before)] : " not heard of";
  if (!before) return after ? [" started on ", tag(after)] : " did not run";
  if (after && after !== before) return [" moved ", tag(before), " → ", tag(after)];
  if (reasons.some(({ kind }) => kind === "address_lost")) return [" lost an address on ", tag(before)];
  if (wasStopped) return [after ? " restarted on " : " stopped on ", tag(before)];
  return [after ? " failed and recovered on " : " failed on ", tag(before)];
}

function entry(view, group) {
  const { names, longestMs, isOpen, isPlanned, isUncertain } = group;
  const state = isUncertain ? "not known to run" : "still down";
  const span = `${names.length > 1 ? "up to " : ""}${duration(longestMs / 1000)}`;
  return html(
    "li",
    "",
    html("span", `number ${classOf(group)}`, String(group.number)),
    html("span", "", clock(group.from, view.unix_ms)),
    html("span", "", html("strong", "", someOf(names)), outcome(view, group)),
    html("strong", "", isOpen ? `${state}${longestMs ? `, ${span}` : ""}` : longestMs > 0 && `down ${span}`),
    note(isPlanned && "Planned · ", reasonOf(group)),
  );
}

export function timeline(view, past, resources, range, expanded, width) {
  if (!past) return note("Reading the history…");
  const scale = (ms) => Math.min(1, Math.max(0, 1 - (view.unix_ms - ms) / range.ms));
  const events = new Map(resources.map(({ name }) => [name, []]));
  for (const event of past.events) {
    if (event.resource === null) events.forEach((list) => list.push(event));
    else events.get(event.resource)?.push(event);
  }
  const rows = resources.map((resource) => {
    const periods = periodsOf(view, past, resource, events.get(resource.name));
    return { name: resource.name, periods, incidents: incidentsOf(periods).filter(({ to }) => scale(to) > 0) };
  });
  const groups = groupIncidents(rows).reverse();
  const latest = (row) => row.incidents.at(-1)?.group.number ?? 0;
  if (rows.length > MAX_BARS) rows.sort((one, other) => latest(other) - latest(one));
  const bars = (shown) => html("div", "bars", shown.map((row) => bar(view, row, scale, width)), axis(view.unix_ms, range, scale, width));
  const list = (shown) => html("ul", "incidents", shown.map((group) => entry(view, group)));
  return [
    html("div", "", limited("timelines", expanded, rows, MAX_BARS, bars)),
    html("div", "", groups.length ? limited("interruptions", expanded, groups, MAX_INCIDENTS, list) : note("No interruption is recorded in this time.")),
    past.missing.length > 0 && fact("unknown", `Cannot read the history of ${past.missing.join(", ")}. The votes of the other nodes fill in for it.`),
    scale(past.since_ms) > 0 && fact("unknown", `There are too many events to show those before ${clock(past.since_ms, view.unix_ms)}.`),
  ];
}
