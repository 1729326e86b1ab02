// The demo's fault injection bar. It is never shown on a real cluster.
import {html, nothing} from "./vendor/lit-html.js";
import {once} from "./actions.js";
import {redraw} from "./drawing.js";
import {get, post} from "./api.js";
import {count} from "./format.js";
import {menu} from "./menu.js";

const ASK_MS = 1000;
let demo = null;

/** Return the bar, or nothing if this is no demo. */
export function demoBar() {
  if (!demo) return nothing;
  const running = demo.nodes.filter(node => node.state === "running");
  const down = demo.nodes.filter(node => node.state === "killed");
  const frozen = demo.nodes.filter(node => node.state === "frozen");
  return html`<section class="demo-bar" aria-label="Break the demo">
    <p><b>This is a demo. Break it.</b> <span class="dim">${load(demo.load)}</span></p>
    ${down.map(node => button("start", node, `Start ${node.name} again`))}
    ${frozen.map(node => button("thaw", node, `Thaw ${node.name}`))}
    ${choice("kill", "Kill a node", running)}${choice("freeze", "Freeze", running)}
    ${choice("flip", "Flip bytes on a disk", running)}
    ${demo.can_add ? html`<button @click=${act("add", {})}>Add a node</button>` : nothing}
  </section>`;
}

function load({per_second: rate, failed: lost}) {
  return `${count(Math.round(rate))} files are written and read each second, ${count(lost)} failed.`;
}

const button = (verb, node, text) => html`<button class="main" @click=${act(verb, {name: node.name})}>${text}</button>`;

const choice = (verb, label, nodes) => (nodes.length
  ? menu(label, nodes.map(node => html`<button @click=${act(verb, {name: node.name})}>${node.name}</button>`))
  : nothing);

const act = (verb, told) => once(() => post(`demo/${verb}`, told).finally(ask));

async function ask() {
  demo = await get("demo/state").catch(error => (error.status === 404 ? null : demo));
  redraw();
  return demo;
}

/** Check once whether this is a demo, and if so, poll every second. */
async function watch() {
  if (await ask()) setInterval(() => document.hidden || ask(), ASK_MS);
}

watch();
