// Requests that only one node can serve, and requests that make a node ask all others.
import {send} from "./api.js";

const ATTEMPTS = 12;

/** Send a request until a load balancer passes it to the node `name`, and return the parsed response. */
export async function askMember(name, method, path, value) {
  const headers = {"Dynamo-Node": encodeURIComponent(name), ...value && {"Content-Type": "application/json"}};
  for (let attempt = 1; ; attempt++) {
    try {
      return await (await send(method, path, {headers, body: value && JSON.stringify(value)})).json();
    } catch (error) {
      if (error.code !== "other_node") throw error;
      if (attempt === ATTEMPTS) throw Object.assign(error, {message: `This address leads to other nodes than ${name}. Open the console of ${name}.`});
    }
  }
}

/** Return the headers of a poll. All consoles of a node share what it has learned from the others within `ms`. */
export const acceptAge = ms => ({"Cache-Control": `max-age=${ms / 1000}`});
