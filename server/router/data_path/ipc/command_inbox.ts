/**
 * Delivers the main thread's commands to a loop. A thread that blocks in epoll receives no messages, so the sender also
 * adds 1 to an eventfd for each command. The loop reads that count, and yields to the runtime until so many messages
 * have arrived.
 *
 * @module
 */
import type { ThreadCommand } from "./messages.ts";

/** The commands that a loop has not run yet. */
export class CommandInbox {
  readonly #arrived: ThreadCommand[] = [];
  #announced = 0;
  #onArrival = (): void => {};

  get hasCommands(): boolean {
    return this.#announced > 0;
  }

  /** Records the count that was read from the eventfd. */
  announce(count: number): void {
    this.#announced += count;
  }

  /** Stores a message from the main thread. */
  push(command: ThreadCommand): void {
    this.#arrived.push(command);
    this.#onArrival();
  }

  /** Waits for the announced commands, and removes them. Later ones stay until they are announced too. */
  async take(): Promise<ThreadCommand[]> {
    while (this.#arrived.length < this.#announced) {
      const arrival = Promise.withResolvers<void>();
      this.#onArrival = arrival.resolve;
      await arrival.promise;
    }
    const commands = this.#arrived.splice(0, this.#announced);
    this.#announced = 0;
    return commands;
  }
}
