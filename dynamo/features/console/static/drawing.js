// Schedules rendering of the console.

let draw = () => {};
let waiting = false;

/** Set the function that draws everything. */
export function drawWith(draws) {
  draw = draws;
}

/** Render before the next frame. Repeated calls are coalesced. */
export function redraw() {
  if (waiting) return;
  waiting = true;
  requestAnimationFrame(() => {
    waiting = false;
    draw();
  });
}
