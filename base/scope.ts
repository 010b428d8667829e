/** Made once, because an exception with its stack costs more than all the rest of a scope. */
const CLOSED = new DOMException("The signal has been aborted", "AbortError");

/**
 * The one owner of background work. `close()`, or the end of `await using`, takes three steps:
 *
 * 1. It aborts `signal`, which tells the tasks to end.
 * 2. It waits for every task, also for those that start meanwhile, and for the others if one fails.
 * 3. It releases the resources, in the reverse order of their registration.
 *
 * So nothing is released while a task may use it. A stop in stages is a scope that has other scopes as its resources.
 * If a task may ignore the signal, as on a hung disk, the owner waits for `close()` with a timeout.
 */
export class Scope implements AsyncDisposable {
  readonly #controller = new AbortController();
  readonly signal: AbortSignal = this.#controller.signal;
  readonly #tasks = new Set<Promise<unknown>>();
  readonly #resources = new AsyncDisposableStack();
  #closing: Promise<void> | null = null;

  /** The scope's signal aborts with `parent` too. */
  constructor(parent?: AbortSignal) {
    const abort = (): void => this.#controller.abort(parent?.reason);
    if (parent?.aborted) abort();
    else parent?.addEventListener("abort", abort, { signal: this.signal });
  }

  get isIdle(): boolean {
    return this.#tasks.size === 0;
  }

  /** Starts a task. Its failure is a bug: it ends the process, or fails a `close()` that waits for it. */
  spawn(run: (signal: AbortSignal) => Promise<unknown>): void {
    const task: Promise<unknown> = run(this.signal).finally(() => this.#tasks.delete(task));
    this.#tasks.add(task);
  }

  /** Starts a task at the abort, or now if that is over. It is for ending work that takes no signal. */
  onAbort(run: () => unknown): void {
    const start = (): void => this.spawn(async () => await run());
    if (this.signal.aborted) start();
    else this.signal.addEventListener("abort", start);
  }

  use<T extends AsyncDisposable | Disposable | null>(resource: T): T {
    return this.#resources.use(resource);
  }

  defer(release: () => void | Promise<void>): void {
    this.#resources.defer(release);
  }

  /** Tells the tasks to end, and does not wait. */
  abort(): void {
    this.#controller.abort(CLOSED);
  }

  /** All calls wait for the same closing, so a task of this scope must not await it. */
  close(): Promise<void> {
    return this.#closing ??= this.#close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    await using _resources = this.#resources;
    this.abort();
    let failure: PromiseRejectedResult | undefined;
    while (!this.isIdle) {
      const results = await Promise.allSettled(this.#tasks);
      failure ??= results.find((one) => one.status === "rejected");
    }
    if (failure) throw failure.reason;
  }
}

/** Resolves when `work` has ended in either way. It is for work whose error another caller receives. */
export function endOf(work: Promise<unknown> | null | undefined): Promise<void> {
  // deno-lint-ignore house/owned-work -- The rule lets only a promise with a name come here.
  return Promise.resolve(work).then(() => {}, () => {});
}

/** Runs calls one after the other. Each caller gets its own result or error. */
export class Mutex {
  #last = Promise.resolve();

  run<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#last.then(work);
    this.#last = endOf(result);
    return result;
  }
}
