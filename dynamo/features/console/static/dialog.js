// Modal forms, built on the native dialog element, which handles focus and Escape.
import {html, nothing, render} from "./vendor/lit-html.js";
import {keepFocus} from "./focus.js";

let dialogs = 0;
/** What each dialog showed when it opened. */
const firstViews = new WeakMap();

const viewOf = dialog => JSON.stringify([dialog.textContent, ...[...dialog.querySelectorAll("input, textarea")].map(field => field.value)]);

/** Return true if an equal dialog awaits the user, as after two clicks on a button that first sends a request. */
const hasTwin = dialog => [...document.querySelectorAll("dialog[open]:not(:has(.buttons [aria-disabled=true]))")]
  .some(other => firstViews.get(other) === firstViews.get(dialog));

/**
 * Open a dialog. `content(state)` returns what is in it, and is called again after each input.
 *
 * `act(fields)` gets the values of the form when its button is pressed. The dialog closes when `act`
 * has ended, or shows the message of its error. With `staysOpen` it shows an empty form again instead.
 * `isReady(fields)` says if the button may be pressed. `closed()` is called when the dialog has closed.
 * The result's `update(options)` replaces the texts and functions. Fields that the user has edited keep their values.
 * A dialog that equals an open one is not shown, and counts as closed.
 * @param {Record<string, any>} options
 */
export function openDialog({closed, staysOpen = false, isWide = false, ...options}) {
  let title, content, button, act, isReady, isDangerous;
  const update = given => ({title, content, button, act, isReady = () => true, isDangerous = false} = given);
  update(options);
  const dialog = document.createElement("dialog");
  const titleId = `dialog-${(dialogs += 1)}`;
  dialog.classList.toggle("wide", isWide);
  dialog.setAttribute("aria-labelledby", titleId);
  const state = {fields: {}, error: "", isBusy: false};
  const draw = () => render(template(), dialog);
  const readFields = () => (state.fields = Object.fromEntries(new FormData(dialog.firstElementChild)));
  const input = () => {
    // A field's starting value may follow another field, and a third may follow that.
    for (let passes = 0, drawn; passes < 4 && drawn !== JSON.stringify(readFields()); passes += 1) {
      drawn = JSON.stringify(state.fields);
      draw();
    }
  };
  const submit = async event => {
    event.preventDefault();
    readFields();
    if (!act || state.isBusy || !isReady(state.fields)) return;
    Object.assign(state, {error: "", isBusy: true});
    draw();
    try {
      await act(state.fields);
      if (!staysOpen) return dialog.close();
      dialog.firstElementChild.reset();
      Object.assign(state, {fields: {}, isBusy: false});
      draw();
    } catch (error) {
      Object.assign(state, {error: error.message, isBusy: false});
      draw();
      input(); // An update may have changed the fields.
      if (!dialog.open && state.error) open(); // The user closed the dialog and would miss the error.
      dialog.querySelector(".buttons").scrollIntoView({block: "nearest"}); // A long form would hide it.
    }
  };
  const template = () => html`<form @input=${input} @submit=${submit}>
    <h2 id=${titleId}>${title}</h2>
    ${content(state)}
    <p class="notice bad" role="alert" ?hidden=${!state.error}>${state.error}</p>
    <div class="buttons">
      <button type="button" @click=${() => dialog.close()}>${button && !staysOpen ? "Cancel" : "Close"}</button>
      ${button
        ? html`<button class=${isDangerous ? "danger" : "main"}
            aria-disabled=${state.isBusy} ?disabled=${!isReady(state.fields)}>${button}</button>`
        : nothing}
    </div>
  </form>`;
  const open = () => {
    document.body.append(dialog);
    dialog.showModal();
  };
  dialog.addEventListener("close", () => {
    if (dialog.open) return; // The event comes late. By now an error may have opened the dialog again.
    dialog.remove();
    closed?.();
    keepFocus();
  });
  draw();
  readFields();
  firstViews.set(dialog, viewOf(dialog));
  if (hasTwin(dialog)) queueMicrotask(() => closed?.());
  else open();
  return {draw, update, close: () => dialog.close(), isOpen: () => dialog.open};
}

/** Return a radio button with an explanation. `first` is the value that is chosen at the start. */
export const choice = (name, value, first, text, more) => html`<label class="choice">
  <input type="radio" name=${name} value=${value} ?checked=${value === first} ?autofocus=${value === first}>
  <span><b>${text}</b><span class="dim">${more}</span></span></label>`;
