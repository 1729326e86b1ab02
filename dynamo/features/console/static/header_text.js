// Turns the value of a response header into the text that its writer meant.

/** RFC 2047's form, which S3 clients use for metadata that is not ASCII. Spaces between two such words are no text. */
const ENCODED_WORD = /=\?([\w-]+)(?:\*[\w-]+)?\?([bq])\?([^?\s]*)\?=(?:\s+(?==\?))?/gi;

/** @param {string} letters One for each byte. */
const bytesOf = letters => Uint8Array.from(letters, letter => letter.charCodeAt(0));

/**
 * @param {string} word
 * @param {string} charset
 * @param {string} encoding
 * @param {string} text
 */
function decodeWord(word, charset, encoding, text) {
  try {
    const letters = encoding.toLowerCase() === "b" ? atob(text)
      : text.replaceAll("_", " ").replace(/=([\da-f]{2})/gi, (_, code) => String.fromCharCode(parseInt(code, 16)));
    return new TextDecoder(charset, {fatal: true}).decode(bytesOf(letters));
  } catch {
    return word;
  }
}

/**
 * Decode a header's value. Browsers read it as Latin-1, but the store sends UTF-8.
 * @param {string} value
 */
export const headerText = value => new TextDecoder().decode(bytesOf(value)).replace(ENCODED_WORD, decodeWord);
