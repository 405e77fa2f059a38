// An evacuation's race against its limits, its link use per host, and its timeline.
// Times are milliseconds since the evacuation started.

import { bar, byId, html, note, put, svg } from "./dom.js";
import { byName, duration, optional, rate } from "./format.js";

const COLOURS = 8;
const LEFT = 76;
const RIGHT = 12;
const LANE = 20;
/** The number of intervals when link use is derived from finished migrations. */
const INTERVALS = 120;

/** @typedef {{from: number, to: number, rates: [string, number][]}} Slice */
/** @typedef {{width: number, end: number, now: number, deadline: number | null, x: (ms: number) => number}} Scale */
/** @typedef {{name: string, from: number, to: number, title: string, open: boolean}} Span */

/** The daemon reports a migration's start only at its end. Until then, this is when the page first saw it.
 * @type {Map<string, number>} */
let firstSeen = new Map();

/** @param {Vm} vm */
export const isMigrating = vm => ["moving", "switching", "committing"].includes(vm.state);

/** The time needed, the deadline and the battery on one scale. @param {Pick<Outlook, "time_left_ms" | "battery">} outlook @param {Evacuation} one */
export function race({ time_left_ms: needed, battery }, { deadline_left_ms: deadline }, unknown = "unknown") {
  const longest = Math.max(needed ?? 0, deadline ?? 0, battery?.left_ms ?? 0);
  /** @param {string} label @param {number | null} ms @param {string} text @param {string} look */
  const line = (label, ms, text, look) => html("div", { class: ms === null ? "unset" : look },
    html("dt", {}, label), html("dd", {}, bar([(ms ?? 0) / longest, look])), html("dd", { class: "value" }, text));
  /** @param {number | null} ms */
  const limit = ms => ms !== null && (ms === 0 || ms < (needed ?? 0)) ? "bad" : "limit";
  const power = battery?.left_ms ?? null;
  return [
    line("Time needed", needed, optional(needed, duration, unknown), "busy"),
    line("Until deadline", deadline, deadline === 0 ? "passed" : optional(deadline, duration, "none"), limit(deadline)),
    line(battery ? `Battery (${battery.host})` : "Battery", power, optional(power, duration, unknown), limit(power)),
  ];
}

/** @param {Sample[]} history @param {EvacuationReport} report */
export function showCharts(history, report) {
  const { evacuation: one, arrived, waiting } = report;
  const now = one.age_ms + one.counted_from_ms;
  const active = one.state === "active";
  const deadline = one.deadline_ms === null ? null : one.counted_from_ms + one.deadline_ms;
  const busy = active || waiting.some(isMigrating);
  const last = Math.max(arrived.reduce((max, vm) => Math.max(max, vm.end_ms), 1000), busy ? now : 0);
  // A distant deadline would squeeze the data into a corner.
  const end = 1.02 * (deadline !== null && deadline < last * 1.5 ? Math.max(last, deadline) : last);
  const width = Math.max(byId("link-chart").clientWidth, 240);
  /** @type {Scale} */
  const scale = { width, end, now, deadline, x: ms => LEFT + Math.min(Math.max(ms / end, 0), 1) * (width - LEFT - RIGHT) };
  const hosts = [...new Set([...arrived.map(vm => vm.from), ...waiting.map(vm => vm.host)])].sort(byName);
  const colours = new Map(hosts.map((host, at) => [host, `c${at % COLOURS}`]));
  showLinkUse(history, report, scale, colours);
  showTimeline(report, scale, colours);
}

/** Grid lines, their labels and the deadline, for a plot of this height. @param {Scale} scale @param {number} height */
function timeAxis({ width, end, deadline, x }, height, labels = true) {
  const steps = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200, 86400];
  const wanted = end / 1000 / ((width - LEFT) / 80);
  const step = 1000 * (steps.find(seconds => seconds >= wanted) ?? Math.ceil(wanted / 86400) * 86400);
  const parts = [];
  for (let ms = 0; ms <= end; ms += step) {
    parts.push(svg("line", { class: "grid", x1: x(ms), x2: x(ms), y1: 0, y2: height }));
    if (labels && x(ms) < width - 22) {
      parts.push(svg("text", { x: x(ms), y: height + 15, "text-anchor": "middle" }, [duration(ms)]));
    }
  }
  if (deadline !== null && deadline <= end) {
    parts.push(svg("line", { class: "deadline", x1: x(deadline), x2: x(deadline), y1: 0, y2: height }));
    if (labels && height > 4) {
      parts.push(svg("text", { class: "deadline", x: x(deadline) - 5, y: 10, "text-anchor": "end" }, ["deadline"]));
    }
  }
  return parts;
}

/** @param {Sample[]} history @param {EvacuationReport} report @param {Scale} scale @returns {Slice[]} */
function measuredUse(history, { links }, { now, end }) {
  const used = new Set(links.map(link => link.name));
  return history.map(({ age_ms: age, duration_ms: length, senders }) => /** @type {Slice} */ ({
    from: now - age,
    to: now - age + length,
    rates: senders.filter(one => used.has(one.link)).map(one => [one.host, one.sent_bytes_per_sec]),
  })).filter(({ from, to }) => to > 0 && from < end);
}

/** Spreads the bytes of each finished migration evenly over its duration, for the time that was not recorded.
 * @param {Arrival[]} arrived @param {Scale} scale @param {number} until @returns {Slice[]} */
function averagedUse(arrived, { end }, until) {
  const step = end / INTERVALS;
  return Array.from({ length: Math.min(INTERVALS, Math.floor(until / step)) }, (_, at) => {
    const [from, to] = [at * step, (at + 1) * step];
    /** @type {Map<string, number>} */
    const rates = new Map();
    for (const vm of arrived) {
      const overlap = Math.min(to, vm.end_ms) - Math.max(from, vm.start_ms);
      if (overlap <= 0 || !vm.bytes_sent) continue;
      rates.set(vm.from, (rates.get(vm.from) ?? 0) + vm.bytes_sent * overlap / (vm.end_ms - vm.start_ms) / step * 1000);
    }
    return { from, to, rates: [...rates] };
  });
}

/** @param {Sample[]} history @param {EvacuationReport} report @param {Scale} scale @param {Map<string, string>} colours */
function showLinkUse(history, report, scale, colours) {
  const measured = measuredUse(history, report, scale);
  const recordedFrom = measured.some(slice => slice.rates.length) ? measured[0].from : Infinity;
  const slices = [...averagedUse(report.arrived, scale, recordedFrom), ...measured];
  const capacity = report.links.reduce((sum, link) => sum + link.capacity_bytes_per_sec, 0);
  const peak = Math.max(...slices.map(({ rates }) => rates.reduce((sum, [, value]) => sum + value, 0)));
  const [height, top] = [150, 1.12 * Math.max(capacity, peak, 1)];
  /** @param {number} value */
  const y = value => height * (1 - value / top);

  // One path per host keeps the chart small, however many samples there are.
  /** @type {Map<string, string>} */
  const paths = new Map();
  for (const { from, to, rates } of slices) {
    let below = 0;
    for (const [host, value] of rates.sort(([one], [other]) => byName(one, other))) {
      const [x1, x2, y1, y2] = [scale.x(from), scale.x(to), y(below), y(below + value)].map(Math.round);
      below += value;
      paths.set(host, `${paths.get(host) ?? ""}M${x1} ${y1}V${y2}H${x2}V${y1}Z`);
    }
  }
  const hosts = [...paths.keys()].sort(byName);
  /** @param {number} value @param {string} look */
  const level = (value, look) => [
    svg("line", { class: look, x1: LEFT, x2: scale.width - RIGHT, y1: y(value), y2: y(value) }),
    svg("text", { x: LEFT - 6, y: y(value) + 4, "text-anchor": "end" }, [rate(value)]),
  ];
  const full = capacity > peak / 3 ? capacity : peak;
  put("link-chart", svg("svg", { width: scale.width, height: height + 20, role: "img", "aria-label": "Link use per host" }, [
    ...timeAxis(scale, height), ...level(0, "grid"), ...level(full / 2, "grid"),
    ...hosts.map(host => svg("path", { class: colours.get(host) ?? "c0", d: paths.get(host) ?? "" }, [svg("title", {}, [host])])),
    ...level(full, full === capacity ? "capacity" : "grid"),
  ]));
  put("link-legend", ...hosts.slice(0, COLOURS).map(host =>
    html("span", {}, html("i", { class: colours.get(host) ?? "c0" }), host)),
    hosts.length > COLOURS && html("span", {}, `and ${hosts.length - COLOURS} more; colours repeat`),
    capacity > 0 && full === capacity && html("span", {}, html("i", { class: "capacity" }),
      report.links.some(link => link.capacity_assumed) ? "assumed capacity" : "current capacity"));
  const uncounted = report.arrived.some(vm => vm.bytes_sent === null) ? "; some are not known" : "";
  put("link-note", recordedFrom === Infinity ? `Averages of finished migrations${uncounted}`
    : recordedFrom > 5000 ? `Before ${duration(recordedFrom)}: averages of finished migrations${uncounted}`
    : report.links.map(link => link.name).join(", "));
}

/** @param {EvacuationReport} report @param {number} now @returns {Map<string, Span[]>} By source host. */
function spansByHost({ evacuation, arrived, waiting }, now) {
  /** @type {Map<string, Span[]>} */
  const lanes = new Map();
  /** @param {string} host @param {Span} span */
  const add = (host, span) => lanes.get(host)?.push(span) ?? lanes.set(host, [span]);
  for (const { name, from, to, start_ms: start, end_ms: end, downtime_ms: downtime } of arrived) {
    const title = `${name}: ${from} → ${to} in ${duration(end - start)}, downtime ${optional(downtime, duration)}`;
    add(from, { name, from: start, to: end, title, open: false });
  }
  const before = firstSeen;
  firstSeen = new Map();
  for (const { id, name, host } of waiting.filter(vm => vm.heard && isMigrating(vm))) {
    const from = before.get(evacuation.id + id) ?? now;
    firstSeen.set(evacuation.id + id, from);
    add(host, { name, from, to: now, title: `${name}: migrating from ${host}`, open: true });
  }
  return lanes;
}

/** @param {EvacuationReport} report @param {Scale} scale @param {Map<string, string>} colours */
function showTimeline(report, scale, colours) {
  const lanes = [...spansByHost(report, scale.now)].sort(([one], [other]) => byName(one, other));
  const lane = lanes.length > 4 ? LANE : LANE * 1.5;
  const parts = [];
  let top = 0;
  for (const [host, spans] of lanes) {
    parts.push(svg("text", { x: LEFT - 6, y: top + lane / 2 + 4, "text-anchor": "end" },
      [host.length > 10 ? `${host.slice(0, 4)}…${host.slice(-5)}` : host, svg("title", {}, [host])]));
    // Migrations that overlap get rows of their own.
    /** @type {number[]} */
    const rowEnds = [];
    for (const { name, from, to, title, open } of spans.sort((one, other) => one.from - other.from)) {
      const free = rowEnds.findIndex(end => end <= from);
      const row = free < 0 ? rowEnds.length : free;
      rowEnds[row] = to;
      const [x, y] = [Math.round(scale.x(from)), top + row * lane];
      const width = Math.max(Math.round(scale.x(to)) - x - 1, open ? 3 : 1);
      parts.push(svg("rect", { class: `${colours.get(host)}${open ? " open" : ""}`, x, y: y + 2, width, height: lane - 4, rx: 2 },
        [svg("title", {}, [title])]));
      if (width > name.length * 6.5 + 6) {
        parts.push(svg("text", { class: open ? "label open" : "label", x: x + 4, y: y + lane / 2 + 4 }, [name]));
      }
    }
    top += rowEnds.length * lane;
  }
  const height = Math.max(top, 146);
  put("timeline", !lanes.length ? note("None has finished or is in progress.") :
    svg("svg", { width: scale.width, height, role: "img", "aria-label": "Migrations per source host" },
      [svg("g", {}, timeAxis(scale, height, false)), svg("g", {}, parts)]));
  put("timeline-axis", lanes.length > 0 && svg("svg", { width: scale.width, height: 24 }, timeAxis(scale, 4)));
  put("timeline-legend", firstSeen.size > 0 &&
    html("span", {}, html("i", { class: "open" }), "in progress, since this page first saw it"));
}
