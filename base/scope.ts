/**
 * Structured concurrency. Every background task belongs to a {@linkcode Scope}, so that a shutdown can cancel it and
 * wait for it, and so that its failure is never lost.
 *
 * @module
 */

/** The abort reason. It is shared, because capturing a stack trace costs more than the rest of a scope. */
const CLOSED = new DOMException("The signal has been aborted", "AbortError");

/**
 * Owns tasks and resources. `close()`, or the end of `await using`, takes three steps:
 *
 * 1. It aborts `signal`, which tells the tasks to end.
 * 2. It waits for every task, including those that start meanwhile. A failure is rethrown only after all have ended.
 * 3. It releases the resources, in the reverse order of their registration.
 *
 * So nothing is released while a task may use it. To shut down in stages, register other scopes as resources.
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

  /** Starts a task. A rejection is a bug: it crashes the process, or rejects a `close()` that is waiting for it. */
  spawn(run: (signal: AbortSignal) => Promise<unknown>): void {
    const task: Promise<unknown> = run(this.signal).finally(() => this.#tasks.delete(task));
    this.#tasks.add(task);
  }

  /** Starts a task when the scope aborts, or now if it has. Use it to stop work that does not accept a signal. */
  onAbort(run: () => unknown): void {
    const start = (): void => this.spawn(async () => await run());
    if (this.signal.aborted) start();
    else this.signal.addEventListener("abort", start);
  }

  /** Registers a resource, which is disposed of after all tasks have finished. */
  use<T extends AsyncDisposable | Disposable | null>(resource: T): T {
    return this.#resources.use(resource);
  }

  /** Registers a function that runs after all tasks have finished. */
  defer(release: () => void | Promise<void>): void {
    this.#resources.defer(release);
  }

  /** Tells the tasks to end, and does not wait. */
  abort(): void {
    this.#controller.abort(CLOSED);
  }

  /** Closes the scope. It is idempotent. A task of this scope must not await it, because it would wait for itself. */
  close(): Promise<void> {
    this.#closing ??= this.#close();
    return this.#closing;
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
      failure ??= results.find((result) => result.status === "rejected");
    }
    if (failure) throw failure.reason;
  }
}

/** Resolves when `work` settles, and ignores its outcome. Use it only if another caller handles the error. */
export function endOf(work: Promise<unknown> | null | undefined): Promise<void> {
  // deno-lint-ignore house/owned-work -- The rule makes callers pass a named promise, which has another owner.
  return Promise.resolve(work).then(() => {}, () => {});
}

/** Runs calls one after the other. Each caller gets its own result or error. It is not reentrant. */
export class Mutex {
  #last = Promise.resolve();

  run<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#last.then(work);
    this.#last = endOf(result);
    return result;
  }
}
