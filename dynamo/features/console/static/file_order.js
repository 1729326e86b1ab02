// The order of the rows in the open folder.
//
// The store lists names only from A to Z. For any other order the page reads the folder and sorts it.

/** The maximum number of rows sorted in the browser. Each thousand takes one request. */
export const SORTED_MAX = 10000;

/** The order in which the store lists. */
export const BY_NAME = {by: "name", isDescending: false};

export const isByName = ({by, isDescending}) => by === "name" && !isDescending;

/** Return the order after a click on a column. The largest and the newest come first. */
export function nextOrder(order, by) {
  return {by, isDescending: order.by === by ? !order.isDescending : by !== "name"};
}

const VALUES = {name: (row, at) => at, size: row => row.size ?? 0, modified: row => Date.parse(row.modified) || 0};

/** Sort rows that are in name order. Folders stay first. */
export function inOrder(rows, {by, isDescending}) {
  const sign = isDescending ? -1 : 1;
  return rows.map((row, at) => ({row, value: VALUES[by](row, at), group: row.isFolder ? 0 : 1}))
    .sort((a, b) => a.group - b.group || sign * (a.value - b.value))
    .map(({row}) => row);
}
