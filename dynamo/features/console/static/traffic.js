// Request rate, p99 latency and failures, each with a sparkline.
import {html, svg} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {count, wait} from "./format.js";

const WIDTH = 240;
const HEIGHT = 30;

export function traffic() {
  const now = cluster.traffic ?? {};
  const rate = now.requests_per_second;
  return html`<section class="card traffic" aria-label="Requests">
    ${tile("Requests/s", count(rate == null ? null : Math.round(rate)), "requests_per_second")}
    ${tile("p99 latency", wait(now.p99), "p99")}
    ${tile("Failed, last hour", count(now.failed_last_hour), "failed_last_hour", now.failed_last_hour ? "bad" : "good")}
  </section>`;
}

function tile(label, value, field, kind = "") {
  return html`<div class=${`tile ${kind}`}><span class="dim">${label}</span><b>${value}</b>${line(field)}</div>`;
}

/** Return the last values as a line. The newest is at the right edge. */
function line(field) {
  const known = cluster.history.some(told => told[field] != null);
  const values = known ? cluster.history.map(told => told[field] ?? 0) : [];
  const highest = Math.max(...values, 1e-9) * 1.3;
  const step = WIDTH / Math.max(values.length - 1, 1);
  const points = values.map((value, index) => `${(index * step).toFixed(1)} ${(HEIGHT - 2 - value / highest * (HEIGHT - 4)).toFixed(1)}`);
  const path = points.length > 1 ? `M${points.join("L")}` : "";
  return html`<svg class="sparkline" viewBox="0 0 ${WIDTH} ${HEIGHT}" preserveAspectRatio="none" aria-hidden="true">
    ${svg`<path class="area" d=${path && `${path}V${HEIGHT}H0Z`}></path><path class="line" d=${path}></path>`}
  </svg>`;
}
