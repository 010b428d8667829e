/**
 * Lists the unlogged relations that had content when a primary shut down. They are not replicated, so routers need the
 * list to tell whether a session would lose data by moving to the next primary (R36).
 *
 * @module
 */
import type { UnloggedReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** With more unlogged files, the report lists none, and routers must assume the worst. */
const MAX_UNLOGGED_FILES = 1000;

/** Makes the list in the background, so that it does not delay a switchover. */
export class UnloggedRelations {
  #report: UnloggedReport | null = null;
  #listing = Promise.resolve();

  constructor(private readonly ctx: Context) {}

  /** The result of the last finished listing; null before the first. */
  get report(): UnloggedReport | null {
    return this.#report;
  }

  /** Resolves when the last listing has finished. */
  get listing(): Promise<void> {
    return this.#listing;
  }

  startListing(): void {
    this.#listing = this.#list();
  }

  async #list(): Promise<void> {
    const { pg, saved: { epoch }, waker, debug } = this.ctx;
    // Any error means "unknown": routers then assume that every unlogged relation had content.
    const files = await pg.data.listNonEmptyUnlogged().catch(debug);
    const isReportable = files !== undefined && files.length <= MAX_UNLOGGED_FILES;
    this.#report = { epoch, filled: isReportable ? files : null };
    waker.wake();
  }
}
