// Operates the console's dialogs for `test_every_dialog.py`: it clicks twice, and can fail one request.
{
  const realFetch = window.fetch;
  /** These only add to a text, and run on timers of their own. */
  const BACKGROUND = /events|deliveries|demo\/|v1\/(cluster|problems|room)|objects\?prefix|code\?code/;
  const traffic = {pending: 0, untilFailure: 0, failed: "", writes: /** @type {string[]} */ ([])};

  window.fetch = async (path, options = {}) => {
    if (BACKGROUND.test(String(path))) return realFetch(path, options);
    if ((traffic.untilFailure -= 1) === 0) {
      traffic.failed = options.method ?? "GET";
      return Object.assign(new Response(null, {status: 503}), {json: async () => ({detail: "Injected failure."})});
    }
    if (options.method !== "GET" && !String(options.body).includes("dry_run")) traffic.writes.push(`${options.method} ${path} ${options.body}`);
    traffic.pending += 1;
    try {
      const response = await realFetch(path, options);
      const text = await response.text();
      // The page then continues within this task, so that `settle` cannot miss its next request.
      return Object.assign(response, {json: async () => JSON.parse(text)});
    } finally {
      traffic.pending -= 1;
    }
  };
  // A page that polls would take the failure that is meant for a dialog.
  for (let timer = setInterval(() => {}); timer; timer -= 1) clearInterval(timer);
  Object.assign(window, {setInterval: () => 0});

  const settle = async () => {
    for (let calm = 0; calm < 2; calm = traffic.pending ? 0 : calm + 1) await new Promise(requestAnimationFrame);
  };
  const dialogs = () => [...document.querySelectorAll("dialog")].filter(dialog => dialog.open);
  /** @param {Element | undefined} dialog */
  const buttonOf = dialog => /** @type {HTMLElement | null | undefined} */ (dialog?.querySelector(".buttons :is(.main, .danger)"));
  /** @param {Element} control */
  const labelOf = control => control.ariaLabel ?? control.textContent.trim();
  const controls = () => /** @type {HTMLElement[]} */ ([...document.querySelectorAll(`${dialogs().length ? "dialog" : "main"} :is(button, [type=checkbox])`)]);

  /** @type {(control: HTMLElement | null | undefined) => Promise<void>} */
  const clickTwice = async control => {
    if (!control) throw new Error(`No such control in: ${document.body.innerText}`);
    control.click();
    control.click();
    await settle();
  };

  /** @type {(failAt: number, work: () => Promise<void>) => Promise<object>} */
  const observe = async (failAt, work) => {
    await settle();
    Object.assign(traffic, {untilFailure: failAt, failed: "", writes: []});
    await work();
    traffic.untilFailure = 0;
    return {
      titles: dialogs().map(dialog => dialog.querySelector("h2")?.textContent),
      button: buttonOf(dialogs().at(-1))?.textContent ?? "",
      text: dialogs().map(dialog => dialog.innerText).join("\n"),
      failed_request: traffic.failed,
      writes: traffic.writes,
    };
  };

  Object.assign(window, {driver: {
    settle,
    labels: () => controls().filter(control => control.matches("button")).map(labelOf),
    /** @type {(label: string, failAt: number) => Promise<object>} */
    press: (label, failAt) => observe(failAt, () => clickTwice(controls().find(control => labelOf(control).startsWith(label)))),
    /** @param {Record<string, string>} fields */
    fill: fields => Object.entries(fields).forEach(([name, value]) => {
      const found = /** @type {HTMLInputElement[]} */ ([...dialogs()[0].querySelectorAll(`[name=${name}]`)]);
      const field = found.find(each => each.type !== "radio" || each.value === value);
      if (!field) throw new Error(`No field ${name}`);
      if (["radio", "checkbox"].includes(field.type)) field.checked = true;
      else field.value = value;
      field.dispatchEvent(new Event("input", {bubbles: true}));
    }),
    /** @type {(failAt: number, confirms: boolean) => Promise<object>} */
    save: (failAt, confirms) => observe(failAt, async () => {
      const dialog = dialogs().at(-1);
      await clickTwice(buttonOf(dialog));
      const question = dialogs().find(each => each !== dialog && each.querySelector(".warnings") && buttonOf(each));
      if (!confirms || !question) return;
      /** @type {HTMLElement | null} */ (question.querySelector("[name=understood]"))?.click();
      await clickTwice(buttonOf(question));
    }),
    close: async () => {
      const closed = dialogs().map(dialog => new Promise(done => dialog.addEventListener("close", done)));
      for (const dialog of dialogs()) dialog.close();
      await Promise.all(closed);
      await settle();
    },
  }});
}
