// Builds and updates elements, and formats values. Strings always become text nodes, never markup.

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
    element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter(Boolean));
  return element;
}

/** An HTML element. `attributes` is an object, or a string of classes. Empty and false children are left out. */
export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** Like `html`, for SVG. */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** Sets the content of an element. Only differences are applied, so that the focus and selected text survive. */
export function show(id, ...children) {
  patch(document.getElementById(id), html("div", "", children));
}

function patch(parent, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.append(child);
    else if (old.isEqualNode(child)) return;
    else if (old.nodeName !== child.nodeName || child.nodeType === Node.TEXT_NODE) old.replaceWith(child);
    else {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes) old.setAttribute(name, value);
      patch(old, child);
    }
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

const CIRCLE = "M12 1a11 11 0 1 0 .01 0z";
// The outline and the mark of each level. The shapes differ, so that colour is not needed.
const ICONS = {
  ok: [CIRCLE, "M7 12.5l3.5 3.5L17 9"],
  warning: ["M10.3 2.5a2 2 0 0 1 3.4 0l9.8 17a2 2 0 0 1-1.7 3H2.2a2 2 0 0 1-1.7-3z", "M12 8.5v5.5M12 18v.1"],
  critical: ["M7.5 1h9L23 7.5v9L16.5 23h-9L1 16.5v-9z", "M8 8l8 8M16 8l-8 8"],
  unknown: [CIRCLE, "M9 9.5a3 3 0 1 1 4.5 2.6c-1 .6-1.5 1-1.5 1.9M12 17.5v.1"],
};

/** The icon of a level. `place` positions it within another picture. */
export function icon(level, place = {}) {
  const [outline, mark] = ICONS[level];
  const attributes = { class: `icon ${level}`, viewBox: "0 0 24 24", role: "img", "aria-label": level, ...place };
  return svg("svg", attributes, svg("path", { d: outline }), svg("path", { class: "mark", d: mark }));
}

/** One line with the icon of a level. */
export const fact = (level, ...text) => html("div", "fact", icon(level), html("span", "", text));

export const note = (...text) => html("div", "muted", text);

// The number of node colours in style.css.
const NODE_COLOURS = 5;

/** The class that gives a node the same colour everywhere. */
export const colourOf = (view, name) => `node-${view.nodes.findIndex((node) => node.name === name) % NODE_COLOURS}`;

export const nodeTag = (view, name) => html("span", `tag ${colourOf(view, name)}`, name);

/** A command line with a button that copies it. */
export const command = (text) =>
  html("span", "command", html("code", "", text), html("button", { "data-action": "copy", "aria-label": `Copy ${text}` }, "Copy"));

/** Quotes a name for the shell. */
export const quoted = (name) => (/^[\w.@:+/-]+$/.test(name) ? name : `'${name.replaceAll("'", "'\\''")}'`);

/** Renders the first `limit` items, and a button for the rest. `expanded` holds the names of the lists shown in full. */
export function limited(name, expanded, items, limit, render) {
  const isOpen = expanded.has(name);
  const attributes = { class: "more", "data-action": "expand", "data-value": name, "aria-expanded": isOpen };
  const button = items.length > limit && html("button", attributes, isOpen ? "Show fewer" : `Show all ${items.length} ${name}`);
  return [render(isOpen ? items : items.slice(0, limit)), button];
}

const LIST = new Intl.ListFormat("en-GB");

export const someOf = (names) => (names.length > 3 ? `${names[0]} and ${names.length - 1} more` : LIST.format(names));

export function duration(seconds) {
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (seconds < 1) return `${Math.max(0, seconds).toFixed(2)} s`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (minutes < 2) return `${Math.floor(seconds)} s`;
  if (hours < 1) return `${minutes} min`;
  return hours < 48 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} days`;
}

export function bytes(count) {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(count, 1)) / 10), units.length - 1);
  return `${(count / 1024 ** power).toFixed(power ? 1 : 0)} ${units[power]}`;
}

const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });

/** The time of day in the browser's time zone, with the date unless it is that of `now`. */
export function clock(ms, now = ms) {
  const date = new Date(ms);
  const time = date.toTimeString().slice(0, "00:00:00".length);
  return date.toDateString() === new Date(now).toDateString() ? time : `${DAY.format(date)} ${time}`;
}
