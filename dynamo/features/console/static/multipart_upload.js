// Uploads a file that is too large for one request. The browser reads each part from disk as it sends it.
import {ApiError, get, LOGGED_OUT, pathOf, send} from "./api.js";
import {count, size} from "./format.js";
import {postAndWait, put, SILENCE_MS} from "./long_requests.js";

const MIB = 2 ** 20;
const PART_BYTES = 32 * MIB;
/** The store splits such parts into chunks of this size, and a file has a limited number of chunks. */
const CHUNK_BYTES = 4 * MIB;
/** For all files together, since a browser has six connections to a node. Each file may always send one part. */
const PARTS_AT_ONCE = 3;

let partsInFlight = 0;
let limits = null;

/** Return the part size for a file, or null if it is sent in one request. Throw if the store takes no such file. */
export async function choosePartBytes(fileBytes, signal) {
  // Only a large file is worth the request for current limits.
  if (!limits || fileBytes > limits.max_request_bytes) {
    limits = await get("v1/limits", {signal}).catch(error => {
      if (![401, 403].includes(error.status) || LOGGED_OUT.has(error.code)) throw error;
      return null; // The user may not see the limits. The node checks the size when it gets the PUT.
    });
  }
  if (!limits || fileBytes <= limits.max_request_bytes) return null;
  const maxBytes = limits.max_file_bytes;
  if (fileBytes > maxBytes) {
    throw new ApiError(413, "too_large", `This file has ${size(fileBytes)}, and the store takes at most ${size(maxBytes)} (${count(maxBytes)} bytes). Split it into smaller files.`);
  }
  const wantedBytes = Math.max(PART_BYTES, limits.min_part_bytes, Math.ceil(fileBytes / limits.max_parts / CHUNK_BYTES) * CHUNK_BYTES);
  return Math.min(wantedBytes, Math.floor(limits.max_request_bytes / MIB) * MIB || limits.max_request_bytes);
}

const partsPath = (bucket, key, upload) => `${pathOf(bucket, key, "parts")}?${new URLSearchParams({upload})}`;

/** Remove an unfinished upload with its parts, unless it is gone already. */
export async function abortUpload(bucket, key, upload) {
  try {
    await send("DELETE", partsPath(bucket, key, upload), {signal: AbortSignal.timeout(SILENCE_MS)});
  } catch (error) {
    if (error.code !== "no_such_upload") throw error;
  }
}

/** The upload of one file. It remembers the stored parts, so another call of `send` continues it. */
export class MultipartUpload {
  #id = null;
  /** The stored parts, at the index of their number minus one. */
  #parts = [];
  storedBytes = 0;

  constructor(bucket, key, file, partBytes) {
    Object.assign(this, {bucket, key, file, partBytes});
  }

  /**
   * Send the missing parts, await `beforeCompletion()`, and complete the upload. `headers` are those of a PUT of the
   * whole file, and `guard` has its context or condition.
   */
  async send(headers, guard, beforeCompletion, signal, progress) {
    try {
      this.#id ??= await this.#create(headers);
      const path = partsPath(this.bucket, this.key, this.#id);
      await this.#sendParts(path, signal, progress);
      await beforeCompletion();
      await postAndWait(path, {parts: this.#parts, size: this.file.size}, {...headers, ...guard}, signal);
    } catch (error) {
      if (["no_such_upload", "invalid_part"].includes(error.code)) await this.discard();
      throw error;
    }
  }

  /** Remove the stored parts. If that fails, they stay listed among the unfinished uploads. */
  async discard() {
    const id = this.#id;
    this.#id = null;
    this.#parts = [];
    this.storedBytes = 0;
    if (id) await abortUpload(this.bucket, this.key, id).catch(() => {});
  }

  /** Return the id of a new upload. A cancellation waits for it, because it needs the id to clean up. */
  async #create(headers) {
    const response = await send("POST", pathOf(this.bucket, this.key, "uploads"), {headers, signal: AbortSignal.timeout(SILENCE_MS)});
    return (await response.json()).upload;
  }

  /** After a failure, let the other parts in flight finish, and then throw it. */
  async #sendParts(path, signal, progress) {
    const running = new Set();
    const report = () => progress([...running].reduce((sum, part) => sum + part.loaded, this.storedBytes));
    const endings = () => [...running].map(part => part.ended);
    let failure = null;
    const sendPart = async (part, index) => {
      const body = this.file.slice(index * this.partBytes, (index + 1) * this.partBytes);
      running.add(part);
      partsInFlight += 1;
      try {
        const {number, etag} = await put(`${path}&part=${index + 1}`, body, {}, signal, bytes => {
          part.loaded = bytes;
          report();
        });
        this.#parts[index] = {number, etag, size: body.size};
        this.storedBytes += body.size;
      } catch (error) {
        failure ??= error;
      }
      partsInFlight -= 1;
      running.delete(part);
    };
    report();
    for (let index = 0; index * this.partBytes < this.file.size && !failure; index += 1) {
      if (this.#parts[index]) continue;
      const part = {loaded: 0};
      part.ended = sendPart(part, index);
      while (running.size && partsInFlight >= PARTS_AT_ONCE) await Promise.race(endings());
    }
    await Promise.all(endings());
    if (failure) throw failure;
  }
}
