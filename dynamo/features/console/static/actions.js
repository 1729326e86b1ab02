// What all buttons that change something have in common: they run once, on the present state.
import {html} from "./vendor/lit-html.js";
import {openDialog} from "./dialog.js";

export const CHANGED = "This has changed since you opened the dialog, so nothing was done. Check it, and confirm again.";

/** @type {WeakSet<EventTarget>} The controls whose action has not ended. */
const busy = new WeakSet();

/** @type {(one: unknown, other: unknown) => boolean} */
const isEqual = (one, other) => JSON.stringify(one) === JSON.stringify(other);

/**
 * Return a listener that runs `action`, unless the same control is still running it. An error is shown in a dialog,
 * unless it has no message, as when the user has declined. `repeats.js` drops the second click of a double click.
 * @param {(event: Event) => unknown} action
 * @returns {(event: Event) => Promise<void>}
 */
export const once = action => async event => {
  const control = /** @type {EventTarget} */ (event.currentTarget);
  if (busy.has(control)) return event.preventDefault();
  busy.add(control);
  try {
    await action(event);
  } catch (error) {
    const {message} = /** @type {Error} */ (error);
    if (message) openDialog({title: "That failed", content: () => html`<p class="notice bad" role="alert">${message}</p>`});
  } finally {
    busy.delete(control);
  }
};

/**
 * Open a dialog for a change that depends on a state, which others may change too.
 *
 * The state is read when the dialog opens, and again before its `act` runs. If it differs, the dialog
 * shows the new state and asks again. So `read` must return only what the change depends on, as JSON values.
 * `act` gets that check as its second argument, to repeat it after a further question.
 * @template State
 * @param {() => Promise<State>} read
 * @param {(state: State) => Record<string, any>} describe Returns the options of `openDialog`.
 * @param {(state: State) => unknown} essenceOf Returns the part whose change always asks again. A change of only the
 *   rest asks once, because it may never stop changing.
 */
export async function openChange(read, describe, essenceOf = state => state) {
  let hasRestChanged = false;
  /** @param {State} seen */
  const optionsFor = seen => {
    const options = describe(seen);
    const requireUnchanged = async () => {
      const present = await read();
      if (isEqual(present, seen)) return;
      if (isEqual(essenceOf(present), essenceOf(seen))) {
        if (hasRestChanged) return;
        hasRestChanged = true;
      }
      dialog.update(optionsFor(present));
      throw new Error(CHANGED);
    };
    /** @param {Record<string, string>} fields */
    const act = async fields => {
      await requireUnchanged();
      if (!dialog.isOpen()) return; // The user has canceled meanwhile.
      await options.act(fields, requireUnchanged);
      // The user's own change must not count as somebody else's. If this read fails, the next `act` notices.
      if (options.staysOpen) dialog.update(optionsFor(await read().catch(() => seen)));
    };
    return options.act ? {...options, act} : options;
  };
  const dialog = openDialog(optionsFor(await read()));
  return dialog;
}
