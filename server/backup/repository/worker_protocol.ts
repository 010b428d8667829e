/**
 * The protocol between a process and its backup workers, over the worker's standard input and output.
 *
 * A frame is two 32-bit lengths in native byte order, a JSON message, and an optional binary payload. The parent sends
 * `open`, and the worker replies `ready`. Each `run` then gets one `done` or `failed` with the same ID.
 *
 * Tasks run concurrently, so their replies may arrive in any order, each after any number of `progress` messages. A
 * `cancel` has no reply of its own: the cancelled task still ends with `done` or `failed`.
 *
 * @module
 */
import { decodeJson, encodeJson, present, queueWrite } from "../../../base/mod.ts";
import type { Bytes, ObjectStore } from "../../../pg/backup/archive/mod.ts";
import { type DataTask, runDataTask } from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { Protection } from "./envelope.ts";
import manifest from "../../../deno.json" with { type: "json" };

/** The hidden command that runs a worker. */
export const WORKER_COMMAND = "backup-worker";
/** Parent and worker must have the same version. An upgrade may replace the program under a running node. */
export const WORKER_VERSION: string = manifest.version;
/** In a `done` reply, this result stands for the frame's payload. */
export const RESULT_IN_PAYLOAD = "bytes";
const PREFIX_BYTES = 8;

/** The work that a worker does. An object's bytes are the payload of a `create` request, or of a `read` reply. */
export type WorkerTask =
  | DataTask
  | { readonly kind: "create"; readonly key: string }
  | { readonly kind: "read"; readonly key: string };

export interface TaskRequest {
  readonly type: "run";
  readonly id: number;
  /** The ID of the archive to which the task's object keys are relative. */
  readonly archive: string;
  readonly protection: Protection;
  /** Whether to retry calls while the repository is unavailable. */
  readonly shouldRetry: boolean;
  readonly task: WorkerTask;
}

export type WorkerRequest =
  | { readonly type: "open"; readonly name: string; readonly settings: NodeConfig["backup"] }
  | TaskRequest
  | { readonly type: "cancel"; readonly id: number };

export type WorkerReply =
  | { readonly type: "ready"; readonly version: string }
  | { readonly type: "progress"; readonly id: number; readonly text: string }
  | { readonly type: "done"; readonly id: number; readonly result: unknown; readonly storedBytes: number }
  | { readonly type: "failed"; readonly id: number; readonly name: string; readonly message: string };

/** Queues a frame. Write errors are not reported: the reader notices when the other side has exited. */
export function sendFrame(
  writer: WritableStreamDefaultWriter<Uint8Array>,
  message: WorkerRequest | WorkerReply,
  bytes: Uint8Array | null = null,
): void {
  const json = encodeJson(message);
  const prefix = new Uint8Array(Uint32Array.of(json.length, bytes?.length ?? 0).buffer);
  for (const chunk of [prefix, json, bytes]) {
    if (chunk?.length) queueWrite(writer, chunk);
  }
}

/**
 * Reads messages until the stream ends. A truncated last frame means that the sender has exited, and is dropped.
 * Messages are not validated against `T`, because both sides run the same program.
 */
export async function* readFrames<T>(stream: ReadableStream<Uint8Array>): AsyncGenerator<{ message: T; bytes: Bytes }> {
  const reader = stream.getReader({ mode: "byob" });
  const readExactly = async (length: number): Promise<Bytes | null> => {
    let bytes = new Uint8Array(length);
    for (let offset = 0; offset < length;) {
      const { done, value } = await reader.read(bytes.subarray(offset));
      if (done) return null;
      offset += value.length;
      // A BYOB read detaches the buffer that it was given, and returns it as a new object.
      bytes = new Uint8Array(value.buffer);
    }
    return bytes;
  };

  while (true) {
    const prefix = await readExactly(PREFIX_BYTES);
    if (prefix === null) return;
    const [jsonLength = 0, payloadLength = 0] = new Uint32Array(prefix.buffer);
    const json = await readExactly(jsonLength);
    if (json === null) return;
    const bytes = await readExactly(payloadLength);
    if (bytes === null) return;
    yield { message: decodeJson<T>(json), bytes };
  }
}

/** Runs a task in this process, on the store of its archive. */
export async function performWorkerTask(
  store: ObjectStore,
  task: WorkerTask,
  bytes: Bytes | null,
  signal: AbortSignal,
): Promise<unknown> {
  switch (task.kind) {
    case "create":
      return await store.create(task.key, present(bytes, "an object's bytes"));
    case "read":
      return await store.read(task.key);
    default:
      return await runDataTask(store, task, signal);
  }
}
