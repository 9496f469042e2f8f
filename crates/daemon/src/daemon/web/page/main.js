// Receives the state of the cluster, shows the verdict, and handles the controls.

import { clock, command, duration, fact, html, icon, limited, show, someOf } from "./elements.js";
import { network } from "./network.js";
import { MAX_RESOURCES, resources } from "./resources.js";
import { RANGES, timeline } from "./timeline.js";

// The node sends its state every second, but may wait five more for a node that fails in mid-reply.
const SILENCE_MS = 7000;
const RETRY_MS = 1000;
const TOAST_MS = 2000;
const MAX_PROBLEMS = 3;
const MAX_CONSEQUENCES = 5;

const byId = (id) => document.getElementById(id);
const expanded = new Set();
// What each node has reported about itself. It is kept for the time when that node is down.
const remembered = new Map();
let view = null;
let past = null;
let isLost = false;
let heardAt = 0;

function connect() {
  const source = new EventSource("events");
  let silence = setTimeout(reconnect, SILENCE_MS);
  function reconnect() {
    clearTimeout(silence);
    source.close();
    setTimeout(connect, RETRY_MS);
    isLost = true;
    render();
  }
  source.addEventListener("error", reconnect);
  source.addEventListener("cluster", (event) => {
    clearTimeout(silence);
    silence = setTimeout(reconnect, SILENCE_MS);
    view = JSON.parse(event.data);
    for (const node of view.nodes) {
      if (node.error) node.http ??= remembered.get(node.name)?.http;
      node.witness ??= remembered.get(node.name)?.witness;
      remembered.set(node.name, node);
    }
    isLost = false;
    heardAt = Date.now();
    render();
  });
  source.addEventListener("history", (event) => {
    past = JSON.parse(event.data);
    render();
  });
}

const hostOf = (address = "") => address.replace(/^\w+:\/\//, "").match(/^(\[[\da-f:.]+\]|[\w.-]+)(:\d+)?$/i)?.[1];
const isLoopback = (host) => /^(127\.|\[::1\]$|localhost$)/.test(host);

/** A link to the page of another node; null if it has none, or if it listens only on the loopback of another host. */
function linkTo(node, text) {
  if (!node.http || node.name === view.node) return null;
  const [listens, own] = [hostOf(node.http), hostOf(node.addresses[0])];
  const host = ["0.0.0.0", "[::]"].includes(listens) ? own : listens;
  if (!host || (isLoopback(host) && own && !isLoopback(own))) return null;
  return html("a", { href: `http://${host}:${Number(node.http.split(":").at(-1))}/${location.hash}` }, text);
}

function showVerdict(level, sentence, ...details) {
  byId("verdict").className = level;
  document.title = `${{ ok: "✓", warning: "!", critical: "✕", unknown: "?" }[level]} ${sentence} · hastmon`;
  show("headline", icon(level), html("h1", "", sentence));
  show("problems", details);
}

function showLostContact() {
  if (!view) return showVerdict("unknown", "This node sends no data", html("p", "", "It is busy, or too many pages are open. Retrying."));
  const links = view.nodes.map((node) => linkTo(node, `Open the page on ${node.name}`)).filter(Boolean);
  const age = duration(Math.max(1, (Date.now() - heardAt) / 1000));
  showVerdict(
    "unknown",
    `Lost contact with ${view.node}`,
    html("p", "", `The state below is from ${clock(view.unix_ms)}, ${age} ago. The cluster may still be working. Retrying.`),
    html("p", "links", links.length ? links : ["On another node, run ", command("hastmonctl cluster")]),
  );
}

/** Says in one sentence whether the services work. The daemon decides the level, and its problems are listed below. */
function headline() {
  const names = view.resources.map(({ name }) => name);
  if (view.level !== "ok" || !names.length) return view.summary;
  return `All is well: ${names.length > 3 ? `${names.length} resources` : someOf(names)} ${names.length > 1 ? "are" : "is"} running`;
}

function problem({ name, level, resources, summary, detail, host, command: line, advice, choice = [], consequences }) {
  const names = resources.length > 0 && html("strong", "", `${someOf(resources)}: `);
  const more = consequences.length - MAX_CONSEQUENCES;
  const shown = [detail, ...consequences.slice(0, MAX_CONSEQUENCES), more > 0 && `and ${more} more`].filter(Boolean);
  const below = shown.map((consequence) => html("div", "muted consequence", consequence));
  const heading = html("span", { class: "muted", title: "The heading in troubleshooting.md" }, ` [${name}]`);
  const steps = choice.length ? choice : [advice && { text: advice }, line && { text: `on ${host}:`, command: line }].filter(Boolean);
  const label = (at) => (at > 0 ? "" : choice.length || advice ? "Next: " : "Next, ");
  const ways = steps.map((way, at) => html("div", "consequence way", `${label(at)}${way.text} `, way.command && command(way.command)));
  return html("li", "", fact(level, names, summary, heading), below, ways);
}

function render() {
  document.body.classList.toggle("lost", isLost);
  if (isLost) showLostContact();
  if (!view) return;
  if (!isLost) {
    const list = (shown) => shown.length > 0 && html("ul", "", shown.map(problem));
    const isCut = view.problems.some(({ text }) => text.includes("[…]"));
    const hint = isCut && html("p", "muted", "[…] may be the output of a program, which only hastmonctl shows.");
    showVerdict(view.level, headline(), limited("problems", expanded, view.causes ?? [], MAX_PROBLEMS, list), hint);
  }
  const page = (node) => (node.name === view.node ? html("span", { "aria-current": "page" }, node.name) : linkTo(node, node.name));
  show("pages", html("span", "muted", "Seen from"), view.nodes.map(page));
  show("contact", isLost ? "No contact" : `Live · ${clock(view.unix_ms)}`);

  const wanted = byId("filter").value.trim().toLowerCase();
  const matching = view.resources.filter((resource) => resource.name.toLowerCase().includes(wanted));
  const range = RANGES.find(({ id }) => location.hash === `#${id}`) ?? RANGES.find(({ id }) => id === "hour");
  const choice = ({ id, label }) => html("button", { "data-action": "range", "data-value": id, "aria-pressed": id === range.id }, label);
  byId("cluster").hidden = false;
  byId("filter").hidden = view.resources.length <= MAX_RESOURCES && !wanted;
  show("resources", resources(view, matching, expanded));
  show("network", network(view));
  show("ranges", RANGES.map(choice));
  // The names decide how wide the bars are, so a change of width needs a second pass.
  const barWidth = () => (document.querySelector(".bar") ?? byId("timeline")).clientWidth;
  const draw = (width) => show("timeline", timeline(view, past, matching, range, expanded, width));
  const width = barWidth();
  draw(width);
  if (barWidth() !== width) draw(barWidth());
}

const actions = {
  // navigator.clipboard exists only with HTTPS.
  copy(button) {
    getSelection().selectAllChildren(button.previousSibling);
    show("toast", document.execCommand("copy") ? "Copied" : "Press Ctrl+C to copy");
    setTimeout(() => show("toast"), TOAST_MS);
  },
  expand: ({ dataset }) => expanded.delete(dataset.value) || expanded.add(dataset.value),
  range: ({ dataset }) => history.replaceState(null, "", `#${dataset.value}`),
};

document.addEventListener("click", ({ target }) => {
  const button = target.closest("[data-action]");
  if (!button) return;
  actions[button.dataset.action](button);
  render();
});
for (const event of ["input", "resize", "hashchange"]) addEventListener(event, render);
connect();
