// The picture of the nodes, with one line for each network path between two of them.

import { colourOf, duration, fact, html, icon, note, svg } from "./elements.js";

// Sizes in the units of the picture.
const BOX = { width: 148, height: 58, characters: 13, smallCharacters: 22 };
const PATH_GAP = 19;
const MARGIN = 4;

const cut = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

/** The centres of the nodes, on an ellipse with the first two at the top. */
function layout(count) {
  const [wide, high] = count <= 3 ? [130, 88] : [count * 42, count * 26];
  return Array.from({ length: count }, (_, at) => {
    const angle = ((2 * at - 1) * Math.PI) / count;
    return { x: Math.round(wide * Math.sin(angle)), y: Math.round(-high * Math.cos(angle)) };
  });
}

/** The state of each path between two nodes. A path is lost if either end says so. */
function pathsBetween(one, other) {
  const ends = [[one, other], [other, one]].flatMap(([from, to]) =>
    from.links.filter((link) => link.to === to.name).map((link) => ({ link, to })),
  );
  return Array.from({ length: Math.max(one.addresses.length, other.addresses.length, 1) }, (_, at) => {
    if (!ends.length) return "unknown";
    return ends.some(({ link, to }) => !link.up || link.lost_addresses.includes(to.addresses[at])) ? "critical" : "ok";
  });
}

function lines(from, to, levels) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  return levels.map((level, at) => {
    const shift = ((at - (levels.length - 1) / 2) * PATH_GAP) / length;
    const [dx, dy] = [(from.y - to.y) * shift, (to.x - from.x) * shift];
    const middle = { x: (from.x + to.x) / 2 + dx - 8, y: (from.y + to.y) / 2 + dy - 8, width: 16, height: 16 };
    const line = svg("line", { class: `path ${level}`, x1: from.x + dx, y1: from.y + dy, x2: to.x + dx, y2: to.y + dy });
    return [line, level !== "ok" && icon(level, middle)];
  });
}

function describe(view, node) {
  if (!node.up) return ["critical", node.silent_seconds ? `no contact for ${duration(node.silent_seconds)}` : "no contact"];
  if (node.error) return ["warning", "sends no report"];
  if (node.drained) return ["warning", "drained"];
  if (node.same_configuration === false) return ["warning", "configuration differs"];
  const runs = view.resources.filter((resource) => resource.runs_on === node.name);
  if (!runs.length) return ["ok", node.witness ? "witness" : "standby"];
  return ["ok", runs.length === 1 ? `runs ${runs[0].name}` : `runs ${runs.length} resources`];
}

function box(view, node, { x, y }) {
  const [level, text] = describe(view, node);
  return svg(
    "g",
    { class: `box ${node.up ? colourOf(view, node.name) : "away"}`, transform: `translate(${x - BOX.width / 2} ${y - BOX.height / 2})` },
    svg("title", {}, `${node.name}: ${text}`),
    svg("rect", { width: BOX.width, height: BOX.height, rx: 9 }),
    icon(level, { x: 10, y: 11, width: 16, height: 16 }),
    svg("text", { class: "host", x: 32, y: 24 }, cut(node.name, BOX.characters)),
    svg("text", { x: 10, y: 45 }, cut(text, BOX.smallCharacters)),
  );
}

/** The failed paths between nodes that are up, in words. */
function faults(view, node) {
  const links = node.links.filter((link) => view.nodes.some((other) => other.name === link.to && other.up));
  return links.map(({ to, up, lost_addresses }) => {
    if (!up) return fact("critical", `${node.name} has no contact with ${to}`);
    return lost_addresses.length > 0 && fact("warning", `${node.name} does not reach ${to} at ${lost_addresses.join(", ")}`);
  });
}

export function network(view) {
  const { nodes } = view;
  if (!nodes.length) return [];
  const centres = layout(nodes.length);
  const extent = (values, size) => [Math.min(...values) - size / 2 - MARGIN, Math.max(...values) - Math.min(...values) + size + 2 * MARGIN];
  const [left, width] = extent(centres.map(({ x }) => x), nodes.length > 1 ? BOX.width : 2 * BOX.width);
  const [top, height] = extent(centres.map(({ y }) => y), BOX.height);
  const label = nodes.map((node) => `${node.name}: ${describe(view, node)[1]}`).join("; ");
  const paths = nodes.map((one, i) => nodes.slice(0, i).map((other, j) => lines(centres[i], centres[j], pathsBetween(one, other))));
  const boxes = nodes.map((node, at) => box(view, node, centres[at]));
  const row = (node) => [html("strong", "", node.name), note(node.addresses.join(", ").replace(/\w+:\/\//g, "")), note(node.version ?? "–")];
  return [
    svg("svg", { class: "map", viewBox: `${left} ${top} ${width} ${height}`, role: "img", "aria-label": label }, paths, boxes),
    nodes.map((node) => faults(view, node)),
    html("div", "hosts", nodes.map(row)),
  ];
}
