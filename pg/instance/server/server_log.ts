/**
 * PostgreSQL's log file. The server appends to it directly, so logging does not depend on the agent. The agent rotates
 * it, and quotes its end in error messages.
 *
 * @module
 */
import { join } from "node:path";
import { messageOf, Mutex, nullIfMissing, pathExists, removeIfExists, writeAll } from "../../../base/mod.ts";
import { lastLines } from "../host/command_errors.ts";
import type { DataDir } from "../host/data_dir.ts";
import type { InstanceOptions } from "../host/options.ts";

/** The default size at which the server log is rotated. */
const MAX_LOG_BYTES = 16 * 1024 * 1024;
/** The default number of log files, including the current one. */
const LOG_FILES = 5;
const CHUNK_BYTES = 64 * 1024;

/** The server's log file. `server.log.1` is the newest archive. */
export class ServerLog {
  readonly path: string;
  readonly #options: InstanceOptions;
  readonly #rotating = new Mutex();
  /** The offset from which `tail()` reads, so that it does not quote an earlier run. */
  #markOffset = 0;

  constructor({ runDir, options }: DataDir) {
    this.path = join(runDir, "server.log");
    this.#options = options;
  }

  /**
   * Rotates the log if it is too large, and returns whether it did. PostgreSQL keeps the file open, so it is copied and
   * truncated. Lines written between the two steps are lost.
   */
  rotate(): Promise<boolean> {
    return this.#rotating.run(async () => {
      // Structured logs (server.json, server.csv) are rotated too, but the result is only about the plain log.
      for (const format of ["json", "csv"]) await this.#rotateIfTooLarge(this.path.replace(/log$/, format));
      return await this.#rotateIfTooLarge(this.path);
    });
  }

  async #rotateIfTooLarge(path: string): Promise<boolean> {
    const { maxBytes = MAX_LOG_BYTES, files = LOG_FILES } = this.#options.serverLog ?? {};
    if (!await pathExists(path) || (await Deno.stat(path)).size <= maxBytes) return false;
    try {
      if (files > 1) await archiveLog(path, files);
    } catch (error) {
      // Truncate it whatever went wrong, because an unbounded log would fill the data disk.
      this.#options.log("warning", "server_log_rotation_failed", "Could not rotate the PostgreSQL log, truncating it", {
        path,
        reason: messageOf(error),
      });
    }
    await Deno.truncate(path, 0);
    if (path === this.path) this.#markOffset = 0;
    return true;
  }

  /** Prepares the file for a server start: rotates or creates it, and marks its end. */
  async open(): Promise<void> {
    await this.rotate();
    // Unlike writeTextFile(), this keeps the mode of an existing file, which a log collector may depend on.
    const file = await Deno.open(this.path, { append: true, create: true, mode: 0o600 });
    file.close();
    await this.markEnd();
  }

  /** Makes `tail()` ignore everything that has been logged so far. */
  async markEnd(): Promise<void> {
    const stat = await nullIfMissing(Deno.stat(this.path));
    this.#markOffset = stat?.size ?? 0;
  }

  /** The last lines logged since `markEnd()`, or those that `select` picks. A missing log reads as empty. */
  async tail(select = lastLines): Promise<string> {
    const bytes = await nullIfMissing(Deno.readFile(this.path));
    return select(new TextDecoder().decode(bytes?.subarray(this.#markOffset)));
  }
}

/** Copies the log to `PATH.1` and renumbers the older archives, keeping `files` files in total. */
async function archiveLog(path: string, files: number): Promise<void> {
  const draft = `${path}.pgraft-new`;
  // Remove the oldest first, to free disk space for the copy.
  await removeIfExists(`${path}.${files - 1}`);
  try {
    await removeIfExists(draft);
    await copyGrowing(path, draft);
    for (let number = files - 2; number >= 1; number--) {
      // The higher numbers do not exist until the log has been rotated that often.
      await nullIfMissing(Deno.rename(`${path}.${number}`, `${path}.${number + 1}`));
    }
    await Deno.rename(draft, `${path}.1`);
  } finally {
    await removeIfExists(draft);
  }
}

/** Copies a growing file until a read reaches its end. */
async function copyGrowing(from: string, to: string): Promise<void> {
  using source = await Deno.open(from);
  using target = await Deno.open(to, { write: true, createNew: true, mode: 0o600 });
  const chunk = new Uint8Array(CHUNK_BYTES);
  while (true) {
    const count = await source.read(chunk);
    if (count === null) return;
    await writeAll(target, chunk.subarray(0, count));
  }
}
