// Draws the console when something has changed.

let draw = () => {};
let waiting = false;

/** Set the function that draws everything. */
export function drawWith(draws) {
  draw = draws;
}

/** Draw the page again before the next frame. Many calls cost one drawing. */
export function redraw() {
  if (waiting) return;
  waiting = true;
  requestAnimationFrame(() => {
    waiting = false;
    draw();
  });
}
