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
import {lostNode, seenBy} from "./seen_by.js";
import {searchField} from "./search_field.js";
import {openSession, seesCluster, session} from "./session.js";
import {isPublic, visitor} from "./visitor.js";

export {redraw};

const PAGES = {
  node: () => import("./node_page.js"),
  files: () => import("./files_page.js"),
  settings: () => import("./settings_page.js"),
  keys: () => import("./keys_page.js"),
  activity: () => import("./activity_page.js"),
  where: () => import("./where_page.js"),
  api: () => import("./api_page.js"),
  login: () => import("./login_page.js"),
};
/** The entries of the menu, for each kind of visitor. */
const MENU = {
  everybody: [["", "Cluster"], ["files", "Files"], ["activity", "Activity"], ["api", "API"]],
  admin: [["", "Cluster"], ["files", "Files"], ["keys", "Keys"], ["activity", "Activity"], ["api", "API"]],
  key: [["files", "Files"], ["api", "API"]],
  nobody: [],
};
/** Pages about files. Those who may not see the cluster may still see these. */
const OF_FILES = ["files", "settings", "where"];
/** The entry of the menu that leads to pages without an own one. */
const ABOVE = {node: "", where: "files", settings: "files"};

const loaded = {"": clusterPage};
/** The page that could not be loaded, or null. */
let missing = null;
let open = null;

/** Return the parts of the address, decoded. The first names the page. */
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
  render(html`${header(name)}${demoBar()}${lostNode()}<main id="main">${page?.show(path) ?? waitFor(name)}</main>`, document.body);
}

/** Return what stands in for a page that is not here. A browser does not ask twice for a module. */
const waitFor = name => (name === missing
  ? html`<p class="notice bad" role="alert">The node did not send this page. <button @click=${() => location.reload()}>Load it again</button></p>`
  : html`<p class="empty late dim" role="status">Loading the page…</p>`);

/** Say why there is no page yet: the node has not said who may see what. */
function drawStart() {
  if (!session.silence) return;
  render(html`<main><p class="notice bad" role="alert">${session.silence} The page asks again.</p></main>`, document.body);
}

/** The ring of the icon, which takes the colour of the page. */
const icon = html`<svg viewBox="0 0 32 32" width="22" height="22" aria-hidden="true"><circle cx="16" cy="16" r="11"></circle></svg>`;

function header(here) {
  const pages = MENU[session.hasToken ? "admin" : session.client];
  const link = ([name, text]) =>
    html`<a href=${`#/${name}`} aria-current=${name === here ? "page" : name === ABOVE[here] ? "true" : "false"}>${text}</a>`;
  return html`<header>
    <a class="brand" href="#/">${icon}${cluster.name ?? "dynamo"}</a>
    <nav aria-label="Pages" ?hidden=${pages.length < 2}>${pages.map(link)}</nav>
    ${session.client === "nobody" ? nothing : searchField()}${seenBy()}${visitor()}
  </header>`;
}

drawWith(draw);
addEventListener("hashchange", redraw);
onChange(redraw);
openSession(() => seesCluster() && connect());
