// Uploads files. An upload replaces only the file about which the user was asked.
import {ApiError, pathOf} from "./api.js";
import {refreshSoon} from "./file_listing.js";
import {codeOf, hasGuard, isSameState, readState, writeOver} from "./file_state.js";
import {uploads} from "./file_tasks.js";
import {ignoreReplaced, newIdempotencyKey, put, within} from "./long_requests.js";
import {choosePartBytes, MultipartUpload} from "./multipart_upload.js";

/** @import {FileState} from './file_state.js' */
/** @typedef {(bytes: number) => void} Progress */

const LOOK_MS = 1000;
/** How often an upload starts over because others have written or deleted its name. */
const STARTS_MAX = 3;
const CHANGED = ["precondition_failed", "no_such_file"];

const changedError = () => new ApiError(412, "precondition_failed", "Others keep changing this file, so it was not replaced.");

/**
 * Upload files to a folder.
 * @param {string} bucket
 * @param {string} folder
 * @param {{path: string, file: File}[]} files Each `path` is relative to the folder.
 */
export function upload(bucket, folder, files) {
  uploads.add(files.map(({path, file}) => new UploadTask(bucket, folder + path, file)));
}

/** A task for a `TaskQueue`. */
class UploadTask {
  tries = 0;
  keptBytes = 0;
  /** @type {FileState | null} What the upload would replace. */
  seen = null;
  /** True if the user has agreed to replace `seen`. */
  mayReplace = false;
  /** True if the file has changed since the user chose or confirmed the upload. */
  hasChanged = false;
  /** True if that change may be an attempt of this upload whose response was lost. */
  mayBeOwn = false;
  #file;
  /** @type {MultipartUpload | null} */
  #multipart = null;
  #retryKey = "";
  /** True if an attempt may have stored the file, although it has failed. */
  #wasSent = false;

  /**
   * @param {string} bucket
   * @param {string} name
   * @param {File} file Null if it cannot be read.
   */
  constructor(bucket, name, file) {
    this.bucket = bucket;
    this.name = name;
    this.size = file?.size ?? 0;
    this.#file = file;
  }

  discard() {
    return this.#multipart?.discard();
  }

  /**
   * @param {AbortSignal} signal
   * @param {Progress} progress
   */
  async run(signal, progress) {
    const partBytes = this.#multipart ? null : await choosePartBytes(this.size, within(signal));
    if (partBytes) this.#multipart = new MultipartUpload(this.bucket, this.name, this.#file, partBytes);
    for (let starts = 0; starts < STARTS_MAX; starts += 1) {
      const seen = await this.#look(signal);
      if (seen.exists !== false && !this.mayReplace) return false;
      await this.#requireReadable();
      try {
        await writeOver(this.bucket, seen, (guard, isConditional) => this.#send(seen, guard, isConditional, signal, progress)).catch(ignoreReplaced);
        refreshSoon(this.bucket);
        return true;
      } catch (error) {
        // The browser reports a changed file as a network error.
        if (codeOf(error) === "no_answer") await this.#requireReadable();
        if (!CHANGED.includes(codeOf(error) ?? "")) throw error;
        this.#wasSent = false;
      }
    }
    throw changedError();
  }

  /**
   * Return the state to replace. A retry keeps that of the first attempt, so that the node recognizes it.
   * @param {AbortSignal} signal
   */
  async #look(signal) {
    const present = await readState(this.bucket, this.name, signal);
    this.mayBeOwn = Boolean(this.#wasSent && present.exists) && (present.size ?? this.size) === this.size;
    this.#wasSent &&= hasGuard(this.bucket); // Otherwise a wrong guess would replace somebody's file.
    if (this.seen && ((this.mayBeOwn && this.#wasSent) || isSameState(this.seen, present))) return this.seen;
    this.hasChanged = this.seen !== null;
    this.mayReplace = this.#wasSent = false;
    this.#retryKey = newIdempotencyKey();
    return (this.seen = present);
  }

  /**
   * @param {FileState} seen
   * @param {Record<string, string>} guard
   * @param {boolean} isConditional
   * @param {AbortSignal} signal
   * @param {Progress} progress
   */
  async #send(seen, guard, isConditional, signal, progress) {
    const {type} = this.#file;
    const headers = {"Idempotency-Key": this.#retryKey, ...(type && {"Content-Type": type})};
    const needsLook = !isConditional && !this.#wasSent && seen.exists !== null;
    const isUnchanged = async () => !needsLook || isSameState(seen, await readState(this.bucket, this.name, signal));
    if (!this.#multipart) return this.#sendWhole({...headers, ...guard}, isUnchanged, signal, progress);
    const beforeCompletion = async () => {
      if (!(await isUnchanged())) throw changedError();
      this.#wasSent = true;
    };
    try {
      await this.#multipart.send(headers, guard, beforeCompletion, signal, progress);
    } finally {
      // An upload of hours may meet many failures. Only those without progress add up.
      if (this.#multipart.storedBytes > this.keptBytes) this.tries = 0;
      this.keptBytes = this.#multipart.storedBytes;
    }
  }

  /**
   * Send one PUT. It has no moment for a last look, so look repeatedly until its last byte is sent.
   * @param {Record<string, string>} headers
   * @param {() => Promise<boolean>} isUnchanged
   * @param {AbortSignal} signal
   * @param {Progress} progress
   */
  async #sendWhole(headers, isUnchanged, signal, progress) {
    const changed = new AbortController();
    let nextLook = performance.now() + LOOK_MS;
    this.#wasSent ||= !this.size;
    await put(pathOf(this.bucket, this.name), this.#file, headers, AbortSignal.any([signal, changed.signal]), async (/** @type {number} */ bytes) => {
      progress(bytes);
      this.#wasSent ||= bytes >= this.size;
      if (this.#wasSent || performance.now() < nextLook) return;
      nextLook = Infinity;
      if (!(await isUnchanged().catch(() => true)) && !this.#wasSent) changed.abort(changedError());
      nextLook = performance.now() + LOOK_MS;
    });
  }

  async #requireReadable() {
    try {
      await this.#file.slice(0, 1).arrayBuffer();
    } catch {
      await this.discard();
      throw new ApiError(400, "unreadable", "This file cannot be read. It may have been moved or changed. Choose it again.");
    }
  }
}
