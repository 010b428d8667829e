/**
 * Progress output for long operations that run in this process, such as a restore.
 *
 * @module
 */
import { messageOf, nullIfSystemError } from "../../base/mod.ts";
import { CommandFailure, EXIT } from "./failure.ts";
import type { Io } from "./io.ts";
import { formatLines } from "./text.ts";

/**
 * Prints progress on standard error, in order. Write errors are ignored, so that a closed terminal stops no work.
 */
export class ProgressPrinter {
  /** Resolves when all lines so far are printed. */
  #printed: Promise<unknown> = Promise.resolve();
  #lastLine = "";

  constructor(private readonly io: Io) {}

  /** Queues a line, unless it repeats the previous one. It is bound, and can be passed as a callback. */
  readonly print = (text: string): void => {
    if (text === this.#lastLine) return;
    this.#lastLine = text;
    this.#printed = this.#printed.then(() => this.io.err(formatLines(text))).catch(nullIfSystemError);
  };

  /** Prints a result on standard output, after the progress so far. */
  async printResult(...lines: readonly string[]): Promise<void> {
    await this.#printed;
    await this.io.out(formatLines(...lines));
  }

  /** Runs work that cleans up after itself, and returns the exit code. An error is printed after `failurePrefix`. */
  async run(failurePrefix: string, signal: AbortSignal, work: () => Promise<unknown>): Promise<number> {
    try {
      await work();
      return EXIT.ok;
    } catch (error) {
      if (error instanceof CommandFailure) throw error;
      this.print(`${failurePrefix}. ${signal.aborted ? "The command was interrupted" : messageOf(error)}`);
      return signal.aborted ? EXIT.interrupted : EXIT.failure;
    } finally {
      await this.#printed;
    }
  }
}
