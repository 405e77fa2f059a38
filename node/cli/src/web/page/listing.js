// Filters and sorts a table of VMs, and shows it a page at a time.

import { byId, html, note, onButton, put, toggle } from "./dom.js";
import { byName, count } from "./format.js";

const PAGE_ROWS = 50;

/**
 * @template {{id: string, name: string, kind: string}} R
 * @param {object} table
 * @param {[string, string][]} table.kinds Each kind of row, with the title of its button.
 * @param {Record<string, (one: R, other: R) => number>} table.orders By the title of a column.
 * @param {string} table.order The one to begin with.
 * @param {(row: R) => string} table.text What the filter searches.
 * @param {(rows: R[], head: (title: string) => Child) => Element} table.draw `head` makes a title that sorts.
 */
export function listing({ kinds, orders, order, text, draw }) {
  const chosen = { kind: "", order, direction: 1, page: 0, printing: false };
  const search = /** @type {HTMLInputElement} */ (byId("search"));
  /** @type {R[]} */
  let all = [];

  /** @param {string} title */
  const head = title => html("button", { name: "order", value: title }, title,
    chosen.order === title && (chosen.direction > 0 ? " ▾" : " ▴"));

  /** @param {R[]} rows */
  function show(rows) {
    all = rows;
    const words = search.value.toLowerCase().split(/\s+/).filter(Boolean);
    const found = rows.filter(row => {
      const searched = text(row).toLowerCase();
      // A short word would match many UUIDs by chance.
      return words.every(word => searched.includes(word) || (word.length >= 8 && row.id.startsWith(word)));
    });
    put("kinds", toggle("", !chosen.kind, `All ${count(found.length)}`), ...kinds.map(([kind, title]) => {
      const [matches, isChosen] = [found.filter(row => row.kind === kind).length, chosen.kind === kind];
      return (matches > 0 || isChosen) && toggle(kind, isChosen, `${title} ${count(matches)}`);
    }));
    const shown = found.filter(row => !chosen.kind || row.kind === chosen.kind)
      .sort((one, other) => chosen.direction * orders[chosen.order](one, other) || byName(one.name, other.name));
    const pages = Math.max(Math.ceil(shown.length / PAGE_ROWS), 1);
    chosen.page = Math.min(chosen.page, pages - 1);
    const first = chosen.page * PAGE_ROWS;
    const visible = chosen.printing ? shown : shown.slice(first, first + PAGE_ROWS);
    put("vms", shown.length ? draw(visible, head) : note(rows.length ? "No VM matches." : "No host has reported any VMs."));
    /** @param {string} label @param {number} page */
    const turn = (label, page) => html("button", { value: page, ...(page < 0 || page >= pages ? { disabled: "" } : {}) }, label);
    put("pager", ...(pages === 1 ? [] : [
      html("span", {}, `${count(first + 1)}–${count(first + visible.length)} of ${count(shown.length)}`),
      turn("Previous", chosen.page - 1), turn("Next", chosen.page + 1),
    ]));
  }

  /** @param {Partial<typeof chosen>} change */
  function relist(change) {
    Object.assign(chosen, { page: 0 }, change);
    show(all);
  }

  search.addEventListener("input", () => relist({}));
  onButton("kinds", kind => relist({ kind }));
  onButton("pager", page => relist({ page: Number(page) }));
  onButton("vms", title => relist({ order: title, direction: title === chosen.order ? -chosen.direction : 1 }), "[name=order]");
  addEventListener("beforeprint", () => relist({ printing: true }));
  addEventListener("afterprint", () => relist({ printing: false }));
  return {
    show,
    /** Shows all rows of one kind, and scrolls to them. @param {string} kind */
    choose(kind) {
      search.value = "";
      relist({ kind });
      search.scrollIntoView();
    },
  };
}
