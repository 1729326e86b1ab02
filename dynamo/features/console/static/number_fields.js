// Numeric form fields. A native number input drops letters and commas, so it would read "1y" as 1
// day and "1,5" as 15 GB.
import {html} from "./vendor/lit-html.js";

const SIZE = /^([0-9]+(?:[.,][0-9]+)?) ?(?:([kmgtp])(i?)b?|(b))$/i;

/** Return a field that only takes a whole number above 0. */
export const wholeField = (name, value, placeholder = "", isRequired = false) => html`<input name=${name}
  inputmode="numeric" pattern=" *(0*[1-9][0-9]{0,8}|[1-9][0-9]{0,2}(,[0-9]{3}){1,2}) *" title="Write a whole number above 0, without a unit or a point."
  autocomplete="off" placeholder=${placeholder} ?required=${isRequired} value=${value ?? ""}>`;

/** Return the number in a `wholeField`, or null if it has none. The pages print 1095 as 1,095. */
export const wholeOf = text => (/^ *([0-9]+|[1-9][0-9]{0,2}(,[0-9]{3})+) *$/.test(text ?? "") && Number(text.replaceAll(",", ""))) || null;

/** Normalize a typed size for the API, or return null if empty. The default unit is GB. */
export const sizeText = text => text.trim().replace(/^[0-9 .,]+$/, "$& GB") || null;

/** Return a size as `sizeText` takes it, without rounding: "1.5 GB", "4 GiB" or "1001 B". */
export function exactSize(bytes) {
  for (const [power, letter] of [[4, "T"], [3, "G"], [2, "M"], [1, "k"]]) {
    if (bytes >= 1000 ** power && bytes % (1000 ** power / 100) === 0) return `${bytes / 1000 ** power} ${letter}B`;
    if (bytes >= 1024 ** power && bytes % 1024 ** power === 0) return `${bytes / 1024 ** power} ${letter.toUpperCase()}iB`;
  }
  return `${bytes} B`;
}

/** Return the bytes of a `sizeText` for a preview, or NaN. Only the node reads all spellings. */
export function guessBytes(text) {
  const [, number, letter = "", isBinary] = SIZE.exec(text) ?? [];
  if (!number || /^[1-9][0-9]{0,2}(,[0-9]{3}|\.000)$/.test(number)) return NaN;
  return Number(number.replace(",", ".")) * (isBinary ? 1024 : 1000) ** (letter ? "kmgtp".indexOf(letter.toLowerCase()) + 1 : 0);
}
