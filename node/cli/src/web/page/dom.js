// Builds and updates elements. Invariant: data becomes only text nodes and attribute values, never markup.

/** @typedef {Record<string, string | number>} Attributes */

/** @param {Element} element @param {Attributes} attributes @param {Child[]} children */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  for (const child of children) {
    if (child || child === 0) element.append(child instanceof Node ? child : String(child));
  }
  return element;
}

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** @param {string} tag @param {Attributes} attributes @param {Child[]} children */
export const svg = (tag, attributes, children = []) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {string} id */
export const byId = id => /** @type {HTMLElement} */ (document.getElementById(id));

/** Sets an element's content. What is unchanged stays, so selection, focus and scrolling survive a refresh.
 * @param {string} id @param {Child[]} children */
export const put = (id, ...children) => patch(byId(id), html("div", {}, ...children));

/** @param {Element} old @param {Element} fresh */
function patch(old, fresh) {
  const [olds, news] = [[...old.childNodes], [...fresh.childNodes]];
  olds.slice(news.length).forEach(node => node.remove());
  news.forEach((node, at) => {
    const was = olds[at];
    if (!was) old.append(node);
    else if (was.isEqualNode(node)) return;
    else if (was instanceof Element && node instanceof Element && was.tagName === node.tagName) {
      for (const name of was.getAttributeNames()) if (!node.hasAttribute(name)) was.removeAttribute(name);
      for (const { name, value } of node.attributes) was.setAttribute(name, value);
      patch(was, node);
    } else was.replaceWith(node);
  });
}

/** Calls `act` with the value of each button that is clicked inside an element.
 * @param {string} id @param {(value: string) => void} act */
export function onButton(id, act, selector = "button") {
  byId(id).addEventListener("click", ({ target }) => {
    const button = target instanceof Element && target.closest(selector);
    if (button instanceof HTMLButtonElement) act(button.value);
  });
}

/** @param {string} value @param {boolean} pressed @param {Child[]} children */
export const toggle = (value, pressed, ...children) =>
  html("button", { value, "aria-pressed": String(pressed) }, ...children);

/** @param {string} look @param {string} text */
export const badge = (look, text) => html("span", { class: `badge ${look}` }, text);

/** @param {string} text */
export const note = text => html("p", { class: "note" }, text);

/** A bar of segments, each a fraction of its width and a CSS class. @param {[number, string][]} segments */
export const bar = (...segments) => html("span", { class: "bar" }, ...segments.map(([part, look]) =>
  html("i", { class: look, style: `width:${(Math.min(Math.max(part || 0, 0), 1) * 100).toFixed(1)}%` })));

/** @param {[Child, string?][]} columns Title and CSS class. @param {Child[][]} rows */
export function table(columns, rows) {
  /** @param {string} tag @param {Child[]} cells */
  const row = (tag, cells) =>
    html("tr", {}, ...cells.map((cell, at) => html(tag, { class: columns[at][1] ?? "" }, cell)));
  return html("table", {},
    html("thead", {}, row("th", columns.map(([title]) => title))),
    html("tbody", {}, ...rows.map(cells => row("td", cells))));
}
