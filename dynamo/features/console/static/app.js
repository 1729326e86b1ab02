// The frame of the console: the header, the menu, and the page that the address names.
//
// Addresses are fragments, such as #/files/photos/harbour/, so a node serves one document for all.
// Each page is a module with `show(path)`, which returns the page for the parts of the address. It
// may also have `enter(path)` and `leave()`, called when the page is opened and closed. A page other
// than the first is loaded when it is opened for the first time.
import {html, nothing, render} from "./vendor/lit-html.js";
import * as clusterPage from "./cluster_page.js";
import {cluster, connect, onChange} from "./cluster_state.js";
import {demoBar} from "./demo_bar.js";
import {drawWith, redraw} from "./drawing.js";
import {watchFocus} from "./focus.js";
import {dropRepeats} from "./repeats.js";
import {departure, hasDeparted, lostNode, seenBy} from "./serving_node.js";
import {searchField} from "./search_field.js";
import {managesCluster, openSession, seesCluster, session} from "./session.js";
import {isPublic, visitor} from "./user_menu.js";

export {redraw};

const PAGES = {
  node: () => import("./node_page.js"),
  files: () => import("./files_page.js"),
  settings: () => import("./settings_page.js"),
  keys: () => import("./keys_page.js"),
  activity: () => import("./activity_page.js"),
  usage: () => import("./usage_page.js"),
  audit: () => import("./audit_page.js"),
  where: () => import("./where_page.js"),
  api: () => import("./api_page.js"),
  login: () => import("./login_page.js"),
};
const MENU = [["", "Cluster"], ["files", "Files"], ["keys", "Keys"], ["usage", "Usage"], ["activity", "Activity"], ["audit", "Audit"], ["api", "API"]];
/** Pages that every access key may open. */
const OF_FILES = ["files", "settings", "where"];
/** The menu entry to highlight for pages that have none of their own. */
const ABOVE = {node: "", where: "files", settings: "files"};

const loaded = {"": clusterPage};
/** The page that could not be loaded, or null. */
let missing = null;
let open = null;

/** Return the decoded segments of the URL fragment. The first is the page name. */
function parts() {
  return location.hash.replace(/^#\/?/, "").split("/").map(decodePart);
}

function decodePart(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text; // Somebody typed a lone percent sign into the address.
  }
}

async function load(name) {
  loaded[name] = null;
  try {
    loaded[name] = await PAGES[name]();
  } catch {
    missing = name;
  }
  redraw();
}

/** Return the name of the page to show, and the rest of its address. */
function pageToShow() {
  const [asked, ...path] = parts();
  const name = Object.hasOwn(PAGES, asked) && asked !== "login" ? asked : "";
  if (name === "keys" && seesCluster() && !managesCluster()) return ["", []];
  if (seesCluster() || name === "api") return [name, path];
  if (session.client === "key") return OF_FILES.includes(name) ? [name, path] : ["files", []];
  return name === "files" && isPublic(path[0]) ? [name, path] : ["login", []];
}

function draw() {
  if (session.client || session.silence) document.querySelector("#loading")?.remove();
  if (!session.client) return drawStart();
  const [name, path] = pageToShow();
  if (!(name in loaded)) load(name);
  const page = loaded[name];
  if (page && page !== open) {
    open?.leave?.();
    open = page;
    page.enter?.(path);
  }
  document.title = `${cluster.name ?? "dynamo"}: ${page?.title ?? ""}`;
  const content = hasDeparted() ? departure() : page?.show(path) ?? waitFor(name);
  render(html`${header(name)}${demoBar()}${hasDeparted() ? nothing : lostNode()}<main id="main">${content}</main>`, document.body);
}

/** Render a placeholder for an unloaded page. Browsers do not retry a failed module import. */
const waitFor = name => (name === missing
  ? html`<p class="notice bad" role="alert">This page failed to load. <button @click=${() => location.reload()}>Reload</button></p>`
  : html`<p class="empty late dim" role="status">Loading the page…</p>`);

/** Show the error while the initial access check keeps failing. */
function drawStart() {
  if (!session.silence) return;
  render(html`<main><p class="notice bad" role="alert">${session.silence} Retrying…</p></main>`, document.body);
}

/** The logo, inlined so that it inherits the page's colour. */
const icon = html`<svg viewBox="0 0 32 32" width="22" height="22" aria-hidden="true"><circle cx="16" cy="16" r="11"></circle></svg>`;

function isInMenu([name]) {
  if (name === "keys") return session.hasToken;
  return seesCluster() || (session.client === "key" && ["files", "api"].includes(name));
}

function header(here) {
  const pages = MENU.filter(isInMenu);
  const link = ([name, text]) =>
    html`<a href=${`#/${name}`} aria-current=${name === here ? "page" : name === ABOVE[here] ? "true" : "false"}>${text}</a>`;
  return html`<header>
    <a class="brand" href="#/">${icon}${cluster.name ?? "dynamo"}</a>
    <nav aria-label="Pages" ?hidden=${pages.length < 2}>${pages.map(link)}</nav>
    ${session.client === "nobody" ? nothing : searchField()}${seenBy()}${visitor()}
  </header>`;
}

dropRepeats();
watchFocus();
drawWith(draw);
addEventListener("hashchange", redraw);
onChange(redraw);
openSession(() => seesCluster() && connect());
