import { messageOf, Scope, systemClock, withTimeout } from "../../../base/mod.ts";
import { type Bytes, storeOfArchive } from "../../../pg/backup/archive/mod.ts";
import { withRetries } from "../../../pg/backup/postgres/mod.ts";
import { Envelopes, withEncoding } from "./envelope.ts";
import { accessRepository } from "./repository.ts";
import {
  performWorkerTask,
  readFrames,
  sendFrame,
  type TaskRequest,
  WORKER_VERSION,
  type WorkerRequest,
} from "./worker_protocol.ts";

/** How long the tasks get to end the target's programs, once the parent is gone. */
const EXIT_TIMEOUT_MS = 2000;

/** Runs tasks for the parent process, until that closes the standard input or dies. */
export async function runBackupWorker(): Promise<void> {
  // Ctrl-C reaches the parent too, which ends the tasks in good order.
  Deno.addSignalListener("SIGINT", () => {});
  const writer = Deno.stdout.writable.getWriter();
  const frames = readFrames<WorkerRequest>(Deno.stdin.readable);
  const first = await frames.next();
  if (first.done || first.value.message.type !== "open") return;
  const scope = new Scope();
  const { name, settings } = first.value.message;
  using access = await accessRepository(name, settings, scope.signal);
  sendFrame(writer, { type: "ready", version: WORKER_VERSION });
  const running = new Map<number, Scope>();

  async function run({ id, archive, protection, shouldRetry, task }: TaskRequest, bytes: Bytes): Promise<void> {
    await using own = new Scope(scope.signal);
    const { signal } = own;
    running.set(id, own);
    const onProgress = (text: string): void => sendFrame(writer, { type: "progress", id, text });
    const raw = shouldRetry ? withRetries(access.raw, { signal, onProgress }) : access.raw;
    const encoding = { compress: settings.compress, envelopes: new Envelopes(() => protection) };
    let storedBytes = 0;
    const store = storeOfArchive(withEncoding(raw, encoding, (size) => storedBytes += size), archive);
    try {
      const result = await performWorkerTask(store, task, bytes, signal);
      if (result instanceof Uint8Array) sendFrame(writer, { type: "done", id, result: "bytes", storedBytes }, result);
      else sendFrame(writer, { type: "done", id, result, storedBytes });
    } catch (error) {
      sendFrame(writer, {
        type: "failed",
        id,
        name: error instanceof Error ? error.name : "",
        message: messageOf(error),
      });
    } finally {
      running.delete(id);
    }
  }

  for await (const { message, bytes } of frames) {
    if (message.type === "run") scope.spawn(() => run(message, bytes));
    else if (message.type === "cancel") running.get(message.id)?.abort();
  }
  await withTimeout(scope.close(), { clock: systemClock(), timeoutMs: EXIT_TIMEOUT_MS });
}
