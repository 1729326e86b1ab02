// A task queue with limited concurrency, used for work on many files. It pauses and resumes
// automatically when the node is overloaded or unresponsive.
import {LOGGED_OUT} from "./api.js";

const AT_ONCE = 3;
const TRIES_MAX = 6;
const PAUSE_S_MAX = 15;
/** Seconds without a response after which the queue must be resumed manually. */
const PATIENCE_S = 900;
const SPEED_OVER_MS = 8000;

const TEMPORARY = new Set([0, 408, 429, 502, 503, 504]);
/** Errors that would also fail every other task. */
const FOR_ALL = new Set(["no_such_bucket", "storage_full", ...LOGGED_OUT]);

export const isTemporary = error => TEMPORARY.has(error.status);

/**
 * A task has `name`, `size` in bytes, and `run(signal, progress)`. `run` calls `progress(bytes)`, and
 * returns false if a person must decide first. Such a task waits in `aside`. `files` is 1 by default,
 * and 0 for a task that only prepares others. An optional `discard()` cleans up after a task that the
 * user has given up. `keptBytes` is what another attempt need not send again.
 */
export class TaskQueue {
  waiting = [];
  running = new Set();
  aside = [];
  failed = [];
  done = 0;
  total = 0;
  /** Bytes of all tasks, and of those that have ended. */
  size = 0;
  ended = 0;
  /** Why the queue is paused, or "". */
  paused = "";
  /** True if the queue must be resumed manually. */
  stopped = false;
  #samples = [];
  #pauses = 0;
  #changed;
  #isAnswering;
  #sleep;

  /** `isAnswering` asks the node. `changed` is called after each step, `sleep` waits for seconds. */
  constructor({isAnswering, changed, sleep = wait}) {
    this.#isAnswering = isAnswering;
    this.#changed = changed;
    this.#sleep = sleep;
  }

  get isBusy() {
    return this.waiting.length + this.running.size > 0;
  }

  /** A number that changes whenever the queue pauses or resumes. */
  get pauses() {
    return this.#pauses;
  }

  /** True if no task is running, queued, failed or awaiting a decision. */
  get isQuiet() {
    return !this.isBusy && !this.failed.length && !this.aside.length;
  }

  add(tasks) {
    if (!tasks.length) return;
    if (!this.isBusy) {
      this.#samples = [];
      this.done = this.total = this.size = this.ended = 0;
    }
    for (const task of tasks) {
      task.tries = 0;
      this.waiting.push(task);
      this.total += task.files ?? 1;
      this.size += task.size;
    }
    this.#fill();
  }

  /** Take a number of files out of a running task, which will not complete them. */
  shrink(task, files) {
    task.files -= files;
    this.total -= files;
  }

  #fill() {
    while (!this.paused && this.waiting.length && this.running.size < AT_ONCE) {
      this.#run(this.waiting.shift());
    }
    this.#changed();
  }

  async #run(task) {
    const stop = new AbortController();
    task.cancel = () => stop.abort();
    task.loaded = task.keptBytes ?? 0;
    this.running.add(task);
    const progress = bytes => {
      task.loaded = Math.min(bytes, task.size);
      this.#changed();
    };
    try {
      const isDone = await task.run(stop.signal, progress);
      if (isDone === false) this.#setAside(task, this.aside);
      else this.#end(task);
    } catch (error) {
      if (stop.signal.aborted) this.#giveUp(task);
      else this.#failed(task, error);
    }
    this.running.delete(task);
    this.#fill();
  }

  #end(task) {
    this.done += task.files ?? 1;
    this.ended += task.size;
  }

  /** Put a task that does not run any more into `list`. It does not count in the progress. */
  #setAside(task, list) {
    this.total -= task.files ?? 1;
    this.size -= task.size;
    list.push(task);
  }

  #giveUp(task) {
    this.#setAside(task, []);
    task.discard?.();
  }

  #failed(task, error) {
    task.tries += 1;
    if (FOR_ALL.has(error.code)) {
      this.waiting.unshift(task);
      this.paused = error.message;
      this.stopped = true;
      this.#pauses += 1; // An earlier timed pause must not resume the queue.
    } else if (isTemporary(error) && task.tries < TRIES_MAX) {
      this.waiting.unshift(task);
      this.#pause(error, 2 ** (task.tries - 1));
    } else {
      task.error = error;
      this.#setAside(task, this.failed);
    }
  }

  /** Pause the queue for the Retry-After time, or until the node responds again. */
  async #pause(error, seconds) {
    if (this.paused) return;
    this.paused = error.message;
    const mine = (this.#pauses += 1);
    let pause = Math.min(Math.max(error.retryAfter ?? 0, seconds), PAUSE_S_MAX);
    for (let waited = 0; waited < PATIENCE_S; waited += pause) {
      await this.#sleep(pause);
      if (mine !== this.#pauses) return;
      if (error.status !== 0 || (await this.#isAnswering())) return this.resume();
      pause = Math.min(2 * pause, PAUSE_S_MAX);
    }
    this.stopped = true;
    this.#changed();
  }

  resume() {
    this.#pauses += 1;
    this.paused = "";
    this.stopped = false;
    this.#fill();
  }

  /** Run tasks again that failed, or that waited for a decision. */
  again(tasks) {
    this.add(this.#takeBack(tasks));
  }

  /** Give up tasks that failed, or that waited for a decision. */
  drop(tasks) {
    for (const task of this.#takeBack(tasks)) task.discard?.();
  }

  /** Remove tasks from `failed` and `aside`, and return those that were there. An earlier click may have taken them. */
  #takeBack(tasks) {
    const chosen = new Set(tasks);
    const taken = [...this.failed, ...this.aside].filter(task => chosen.has(task));
    this.failed = this.failed.filter(task => !chosen.has(task));
    this.aside = this.aside.filter(task => !chosen.has(task));
    this.#changed();
    return taken;
  }

  /** Abort running tasks and drop queued ones. Completed tasks are not undone. */
  cancel() {
    for (const task of this.waiting.splice(0)) this.#giveUp(task);
    for (const task of this.running) task.cancel();
    this.resume();
  }

  /** Return the share that is done, the speed, and the time left in seconds, null if unknown. */
  progress(now = performance.now()) {
    let bytes = this.ended;
    for (const task of this.running) bytes += task.loaded;
    // Interrupted tasks wait at the front.
    for (const task of this.waiting.slice(0, AT_ONCE)) bytes += task.keptBytes ?? 0;
    this.#samples.push({now, bytes, done: this.done});
    while (now - this.#samples[0].now > SPEED_OVER_MS) this.#samples.shift();
    const [first] = this.#samples;
    const seconds = (now - first.now) / 1000;
    const speed = Math.max(0, bytes - first.bytes) / seconds;
    const perSecond = (this.done - first.done) / seconds;
    const left = [[this.size - bytes, speed], [this.total - this.done, perSecond]];
    const times = left.map(([rest, rate]) => (rate > 0 ? rest / rate : 0));
    const isKnown = seconds > 1 && !this.paused && Math.max(...times) > 0;
    // Small files cost time for each file, large files for each byte.
    return {
      share: this.size ? bytes / this.size : this.done / Math.max(1, this.total),
      speed: seconds > 1 ? speed : null,
      left: isKnown ? Math.max(...times) : null,
    };
  }
}

function wait(seconds) {
  return new Promise(done => setTimeout(done, seconds * 1000));
}
