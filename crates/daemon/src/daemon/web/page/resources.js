// The list of resources, with those that need attention first.

import { bytes, clock, command, duration, fact, html, icon, limited, nodeTag, note, quoted } from "./elements.js";

/** With more resources than this, the list is cut and can be filtered. */
export const MAX_RESOURCES = 6;

const HEALTH = {
  down: ["critical", "Down"],
  failing: ["critical", "Failing"],
  unknown: ["unknown", "Unknown"],
  forced: ["warning", "Running, forced"],
  starting: ["warning", "Starting"],
  stopping: ["warning", "Stopping"],
  stopped: ["warning", "Stopped"],
  paused: ["warning", "Paused"],
  exposed: ["warning", "Running, no failover"],
  unready: ["warning", "Running, standby warning"],
  healthy: ["ok", "Running"],
};
const PROBES = { failing: ["critical", "fails"], pending: ["unknown", "is pending"], passing: ["ok", "passes"] };

function healthOf(resource) {
  if (resource.health !== "healthy") return resource.health in HEALTH ? resource.health : "unknown";
  if (resource.paused) return "paused";
  if (resource.no_takeover && !resource.last_resort_node) return "exposed";
  return resource.standbys.every(({ ready }) => ready) ? "healthy" : "unready";
}

function place(view, { runs_on, running_seconds, running_longer, health }) {
  if (!runs_on) return html("strong", "", health === "unknown" ? "Unknown" : "No node");
  if (health === "down") return [nodeTag(view, runs_on), " but keeps exiting"];
  // The seconds would jump, because each report takes a different time to arrive.
  const since = clock(view.unix_ms - running_seconds * 1000, view.unix_ms).slice(0, -":00".length);
  const age = [` for ${running_longer ? "over " : ""}${duration(running_seconds)}`, note(`since ${running_longer ? "before " : ""}${since}`)];
  return [nodeTag(view, runs_on), running_seconds !== null && age];
}

function takeover(view, { takeover_node, takeover_seconds, no_takeover, last_resort_node, manual_takeover_node }) {
  if (last_resort_node) return [nodeTag(view, last_resort_node), " as a last resort"];
  if (manual_takeover_node) return [nodeTag(view, manual_takeover_node), " by command"];
  if (!takeover_node) return html("strong", { title: no_takeover ?? "" }, no_takeover ? "No node" : "Unknown");
  return [nodeTag(view, takeover_node), takeover_seconds > 0 && ` in about ${duration(takeover_seconds)}`];
}

/** One line for each probe and state, with the nodes that share it. */
function probes(resource) {
  const lines = new Map();
  for (const { node, keyword, probe, state } of resource.probes) {
    const [level, verb] = PROBES[state] ?? PROBES.pending;
    const text = `${keyword} ${probe} ${verb}`;
    lines.set(text, { level, nodes: [...(lines.get(text)?.nodes ?? []), node] });
  }
  return [...lines].map(([text, { level, nodes }]) => fact(level, `${text} on ${nodes.join(", ")}`));
}

function replica({ node, state, in_sync, lag_bytes, lag_transactions, files_lag_seconds }) {
  const files = files_lag_seconds === undefined ? "" : `, files ${files_lag_seconds} s behind`;
  const counted = lag_transactions ? `, lag ${lag_transactions} transaction${lag_transactions === 1 ? "" : "s"}` : "";
  const lag = lag_bytes === null ? counted : `, lag ${bytes(lag_bytes)}`;
  return fact(state === "streaming" ? "ok" : "warning", `replica on ${node}: ${state}${in_sync ? ", in sync" : ""}${lag}${files}`);
}

/** The causes and remedies are listed once, among the problems. */
function standby({ node, ready, causes, text }) {
  const state = causes.includes("unreachable") ? "is unreachable" : "needs attention";
  return ready ? fact("ok", text) : fact("warning", html("span", { title: text }, `${node} ${state}`));
}

function advice(view, resource) {
  const run = (verb) => command(`hastmonctl ${verb} ${quoted(resource.name)}`);
  const by = (what, order) => note(`${what} by ${order.by} on ${order.node} at ${clock(order.since_unix_seconds * 1000, view.unix_ms)}`);
  if (resource.paused) return [by("Paused", resource.paused), run("resume")];
  if (resource.stopped) return [by("Stopped", resource.stopped), run("start")];
  return ["down", "failing", "unknown"].includes(resource.health) && run("explain");
}

function row(view, resource) {
  const [level, label] = HEALTH[healthOf(resource)];
  const field = (title, content) => html("dl", "", html("dt", "", title), html("dd", "", content));
  const parts = resource.parts.map((part) => html("code", "part", part));
  return html(
    "article",
    "resource",
    html("div", `name ${level}`, icon(level), html("div", "", html("h3", "", resource.name), html("div", "state", label))),
    field("Runs on", place(view, resource)),
    field("Would take over", takeover(view, resource)),
    html("div", "details", parts, probes(resource), resource.replicas.map(replica), resource.standbys.map(standby), advice(view, resource)),
  );
}

/** The number of resources in each state. */
function totals(all) {
  const total = ([health, [level, label]]) => {
    const count = all.filter((resource) => healthOf(resource) === health).length;
    return count > 0 && fact(level, html("strong", "", `${count} `), label.toLowerCase());
  };
  return html("div", "totals", Object.entries(HEALTH).map(total));
}

export function resources(view, matching, expanded) {
  if (!matching.length) return note(view.resources.length ? "No resource matches the filter." : "No resources are configured.");
  const rank = (resource) => Object.keys(HEALTH).indexOf(healthOf(resource));
  const sorted = [...matching].sort((one, other) => rank(one) - rank(other));
  const rows = (shown) => html("div", "", shown.map((resource) => row(view, resource)));
  return [matching.length > MAX_RESOURCES && totals(matching), limited("resources", expanded, sorted, MAX_RESOURCES, rows)];
}
