// The two small charts of a VM: its recovery points on a time line, and its data age against its target.

import { html, svg } from "../dom.js";
import { span } from "../format.js";

const MINUTE = 60;
const HOUR = 3600;
const DAY = 86_400;
/** Spans that four equal steps divide well. */
const SPANS = [4 * MINUTE, 20 * MINUTE, HOUR, 4 * HOUR, 12 * HOUR, DAY];

/** @param {number} seconds */
const spanFor = seconds => SPANS.find(one => one >= seconds) ?? Math.ceil(seconds / (4 * DAY)) * 4 * DAY;

/** An axis that ends now. @param {number} length @param {(ago: number) => number} x @param {number} top @param {number} bottom */
const pastAxis = (length, x, top, bottom) => [4, 3, 2, 1, 0].flatMap(quarters => {
  const ago = length * quarters / 4;
  const anchor = quarters === 4 ? "start" : quarters ? "middle" : "end";
  return [
    svg("line", { x1: x(ago), x2: x(ago), y1: top, y2: bottom }),
    svg("text", { x: x(ago), y: bottom + 14, "text-anchor": anchor }, [quarters ? span(ago) + (quarters === 4 ? " ago" : "") : "now"]),
  ];
});

/** @param {Point[]} points @param {number} width */
export function pointLine(points, width) {
  const length = spanFor(Math.max(...points.map(point => point.age_s)));
  /** @param {number} ago */
  const x = ago => Math.round(7 + (width - 14) * (1 - ago / length));
  return svg("svg", { width, height: 46, role: "img", "aria-label": "Recovery points over time" }, [
    ...pastAxis(length, x, 4, 28), svg("line", { class: "rail", x1: x(length), x2: x(0), y1: 16, y2: 16 }),
    ...points.map(point => svg("circle", { class: "busy", cx: x(point.age_s), cy: 16, r: 5 }, [svg("title", {}, [point.time])])),
  ]);
}

/** One column for each minute that has a sample, so a gap stays empty. @param {DataAge[]} samples Oldest first. @param {number} width */
export function ageChart(samples, width) {
  const [left, height] = [60, 96];
  const length = spanFor(Math.max(samples[0].ago_s + MINUTE, HOUR));
  const highest = Math.max(...samples.map(one => Math.max(one.data_age_s, one.target_s)));
  /** @param {number} ago */
  const x = ago => Number((left + (width - left - 2) * (1 - ago / length)).toFixed(1));
  /** @param {number} seconds */
  const y = seconds => Number((height - (height - 8) * seconds / highest).toFixed(1));
  /** @param {DataAge[]} some */
  const columns = some => some.map(({ ago_s: ago, data_age_s: age }) =>
    `M${x(ago + MINUTE)} ${height}V${Math.min(y(age), height - 2)}H${x(ago)}V${height}Z`).join("");
  const target = samples.map(({ ago_s: ago, target_s: seconds }, at) =>
    `${samples[at - 1]?.ago_s === ago + MINUTE ? "L" : "M"}${x(ago + MINUTE)} ${y(seconds)}H${x(ago)}`).join("");
  const worst = Math.max(...samples.map(one => one.data_age_s));
  return [
    svg("svg", { width, height: height + 18, role: "img", "aria-label": "Data age against its target" }, [
      ...pastAxis(length, x, 0, height),
      ...[0, highest].flatMap(seconds => [
        svg("line", { x1: left, x2: x(0), y1: y(seconds), y2: y(seconds) }),
        svg("text", { x: left - 5, y: y(seconds) + 3, "text-anchor": "end" }, [span(seconds)]),
      ]),
      svg("path", { class: "c0", d: columns(samples.filter(one => one.data_age_s <= one.target_s)) }),
      svg("path", { class: "warning", d: columns(samples.filter(one => one.data_age_s > one.target_s)) }),
      svg("path", { class: "target", d: target }),
    ]),
    html("div", { class: "legend" },
      html("span", {}, html("i", { class: "c0" }), `data age, at worst ${span(worst)}`),
      html("span", {}, html("i", { class: "warning" }), "above its target"),
      html("span", {}, html("i", { class: "target" }), `target, ${span(samples[samples.length - 1].target_s)}`),
      html("span", {}, "gaps have no reading")),
  ];
}
