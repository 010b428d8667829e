/**
 * The main loop of a backup worker process. It opens the repository that its parent names, and runs the parent's tasks
 * concurrently. The other side is `worker_process.ts`.
 *
 * @module
 */
import { messageOf, Scope, systemClock, withTimeout } from "../../../base/mod.ts";
import { type Bytes, storeOfArchive } from "../../../pg/backup/archive/mod.ts";
import { withRetries } from "../../../pg/backup/postgres/mod.ts";
import { withEncoding } from "./encoding.ts";
import { Envelopes } from "./envelope.ts";
import { accessRepository, type RepositoryAccess } from "./repository.ts";
import {
  performWorkerTask,
  readFrames,
  RESULT_IN_PAYLOAD,
  sendFrame,
  type TaskRequest,
  WORKER_VERSION,
  type WorkerRequest,
} from "./worker_protocol.ts";

/** How long aborted tasks get to clean up after the parent has exited. */
const EXIT_TIMEOUT_MS = 2000;

/** Runs one task, and sends its progress and then exactly one `done` or `failed` reply. */
async function runAndReply(
  access: RepositoryAccess,
  writer: WritableStreamDefaultWriter<Uint8Array>,
  { id, archive, protection, shouldRetry, task }: TaskRequest,
  bytes: Bytes,
  signal: AbortSignal,
): Promise<void> {
  const onProgress = (text: string): void => sendFrame(writer, { type: "progress", id, text });
  const raw = shouldRetry ? withRetries(access.raw, { signal, onProgress }) : access.raw;
  const encoding = { compress: access.settings.compress, envelopes: new Envelopes(() => protection) };
  let storedBytes = 0;
  const countStored = (size: number): void => {
    storedBytes += size;
  };
  const store = storeOfArchive(withEncoding(raw, encoding, countStored), archive);

  try {
    const result = await performWorkerTask(store, task, bytes, signal);
    if (result instanceof Uint8Array) {
      sendFrame(writer, { type: "done", id, result: RESULT_IN_PAYLOAD, storedBytes }, result);
    } else {
      sendFrame(writer, { type: "done", id, result, storedBytes });
    }
  } catch (error) {
    sendFrame(writer, {
      type: "failed",
      id,
      name: error instanceof Error ? error.name : "",
      message: messageOf(error),
    });
  }
}

/** Runs tasks for the parent process, until that closes the standard input or dies. */
export async function runBackupWorker(): Promise<void> {
  // Ctrl-C also reaches the parent, which cancels the tasks in an orderly way.
  Deno.addSignalListener("SIGINT", () => {});
  const writer = Deno.stdout.writable.getWriter();
  const frames = readFrames<WorkerRequest>(Deno.stdin.readable);
  const first = await frames.next();
  // A parent that is still alive treats an exit before `ready` as a failed start.
  if (first.done || first.value.message.type !== "open") return;

  const scope = new Scope();
  const { name, settings } = first.value.message;
  using access = await accessRepository(name, settings, scope.signal);
  sendFrame(writer, { type: "ready", version: WORKER_VERSION });
  // The tasks that can be cancelled, by ID. A cancellation that arrives after its task has ended is ignored.
  const running = new Map<number, Scope>();

  async function run(request: TaskRequest, bytes: Bytes): Promise<void> {
    await using taskScope = new Scope(scope.signal);
    running.set(request.id, taskScope);
    try {
      await runAndReply(access, writer, request, bytes, taskScope.signal);
    } finally {
      running.delete(request.id);
    }
  }

  for await (const { message, bytes } of frames) {
    if (message.type === "run") scope.spawn(() => run(message, bytes));
    else if (message.type === "cancel") running.get(message.id)?.abort();
  }
  await withTimeout(scope.close(), { clock: systemClock(), timeoutMs: EXIT_TIMEOUT_MS });
}
