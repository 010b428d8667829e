/**
 * Manages the rclone processes of one store. New calls go to the current daemon. After a failure it is retired: it
 * finishes its calls and stops, while its successor gets new connections and rereads a possibly corrected
 * configuration.
 *
 * @module
 */
import type { Clock } from "../../../base/mod.ts";
import { RcloneDaemon } from "./rclone_daemon.ts";

export class RclonePool {
  /** The number of active calls of each daemon, including retired ones. */
  readonly #activeCalls = new Map<RcloneDaemon, number>();
  #current: RcloneDaemon | null = null;

  constructor(private readonly clock: Clock) {}

  /** Registers a call with the current daemon, which is started if necessary. */
  acquire(): RcloneDaemon {
    if (this.#current === null || this.#current.hasEnded) {
      for (const daemon of this.#activeCalls.keys()) {
        if (daemon.hasEnded) this.#activeCalls.delete(daemon);
      }
      this.#current = new RcloneDaemon(this.clock);
    }
    this.#activeCalls.set(this.#current, (this.#activeCalls.get(this.#current) ?? 0) + 1);
    return this.#current;
  }

  /** Ends a call, and stops a retired daemon after its last one. */
  release(daemon: RcloneDaemon): void {
    const calls = (this.#activeCalls.get(daemon) ?? 1) - 1;
    this.#activeCalls.set(daemon, calls);
    if (calls === 0 && daemon !== this.#current) daemon.stop();
  }

  /** Gives a daemon no further calls. Call this before `release`. */
  retire(daemon: RcloneDaemon): void {
    if (this.#current === daemon) this.#current = null;
  }

  /** Stops all daemons, and waits for their exit. */
  async stopAll(): Promise<void> {
    const daemons = [...this.#activeCalls.keys()];
    for (const daemon of daemons) daemon.stop();
    await Promise.all(daemons.map(({ ended }) => ended));
  }
}
