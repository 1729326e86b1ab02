// The Cluster page: health, ring, traffic, nodes, capacity and recent events.
import {html} from "./vendor/lit-html.js";
import {cluster} from "./cluster_state.js";
import {clusterRing} from "./cluster_ring.js";
import {deliveriesCard} from "./deliveries.js";
import {eventList} from "./event_list.js";
import {headline} from "./headline.js";
import {nodesTable} from "./nodes_table.js";
import {capacityCard} from "./capacity.js";
import {traffic} from "./traffic.js";

export const title = "Cluster";
const HAPPENED = 5;

export function show() {
  return html`${headline()}
    <div class="cluster-page">
      ${clusterRing()}
      <div class="column">
        ${traffic()}${nodesTable()}${deliveriesCard()}${capacityCard()}
        <section class="card" aria-labelledby="happened-title">
          <div class="card-head"><h2 id="happened-title">Recent events</h2><a href="#/activity">all</a></div>
          ${eventList(cluster.happened.slice(0, HAPPENED))}
        </section>
      </div>
    </div>`;
}
