/**
 * What a process and its backup workers send each other, over the worker's standard input and output.
 *
 * @module
 */
import { decodeJson, encodeJson, present, queueWrite } from "../../../base/mod.ts";
import manifest from "../../../deno.json" with { type: "json" };
import type { Bytes, ObjectStore } from "../../../pg/backup/archive/mod.ts";
import { type DataTask, runDataTask } from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { Protection } from "./envelope.ts";

/** The hidden command that runs a worker. */
export const WORKER_COMMAND = "backup-worker";
/** An upgrade may replace the program under a running node. */
export const WORKER_VERSION: string = manifest.version;
const PREFIX_BYTES = 8;

/** The bytes of `create` go with its request, and those of `read` with its reply. */
export type WorkerTask = DataTask | { readonly kind: "create"; readonly key: string } | {
  readonly kind: "read";
  readonly key: string;
};

export interface TaskRequest {
  readonly type: "run";
  readonly id: number;
  readonly archive: string;
  readonly protection: Protection;
  readonly shouldRetry: boolean;
  readonly task: WorkerTask;
}

export type WorkerRequest =
  /** Comes first. */
  | { readonly type: "open"; readonly name: string; readonly settings: NodeConfig["backup"] }
  | TaskRequest
  | { readonly type: "cancel"; readonly id: number };

export type WorkerReply =
  | { readonly type: "ready"; readonly version: string }
  | { readonly type: "progress"; readonly id: number; readonly text: string }
  | { readonly type: "done"; readonly id: number; readonly result: unknown; readonly storedBytes: number }
  | { readonly type: "failed"; readonly id: number; readonly name: string; readonly message: string };

/** Queues a message and its bytes. If the other side is gone, the reader of its messages finds that out. */
export function sendFrame(
  writer: WritableStreamDefaultWriter<Uint8Array>,
  message: WorkerRequest | WorkerReply,
  bytes: Uint8Array | null = null,
): void {
  const json = encodeJson(message);
  const prefix = new Uint8Array(Uint32Array.of(json.length, bytes?.length ?? 0).buffer);
  for (const chunk of [prefix, json, bytes]) if (chunk?.length) queueWrite(writer, chunk);
}

/** Reads messages until the stream ends. */
export async function* readFrames<T>(stream: ReadableStream<Uint8Array>): AsyncGenerator<{ message: T; bytes: Bytes }> {
  const reader = stream.getReader({ mode: "byob" });
  const take = async (length: number): Promise<Bytes | null> => {
    let bytes = new Uint8Array(length);
    for (let at = 0; at < length;) {
      const { done, value } = await reader.read(bytes.subarray(at));
      if (done) return null;
      at += value.length;
      bytes = new Uint8Array(value.buffer);
    }
    return bytes;
  };
  for (let prefix = await take(PREFIX_BYTES); prefix; prefix = await take(PREFIX_BYTES)) {
    const [jsonLength = 0, length = 0] = new Uint32Array(prefix.buffer);
    const json = await take(jsonLength);
    const bytes = json && await take(length);
    if (!json || !bytes) return;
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
