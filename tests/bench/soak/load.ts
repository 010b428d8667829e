import { type Random, randomBelow, seededRandom } from "../../../base/mod.ts";
import type { ClusterNode, NodeCluster } from "../../kits/nodes/mod.ts";

/** Keys are `soak/PP/NN`: a watcher takes one PP. */
export const PREFIXES = 100;
const KEYS_OF_PREFIX = 100;
const VALUE_BYTES = 256;
/** The maximum number of calls in flight. Further calls queue, and the wait counts as latency. */
const WORKERS = 32;
const ATTEMPT_TIMEOUT_MS = 2000;
/** A call fails if no node accepts it within this time. */
const CALL_TIMEOUT_MS = 15_000;
const PAUSE_MS = 20;
/** The shares of reads and deletes, as one in N calls. */
const READS_ONE_IN = 5;
const DELETES_ONE_IN = 20;

/** Calls at a constant rate. */
export interface SoakLoad {
  /** Returns the recorded latencies and clears them. */
  takeLatencies(): number[];
  /** Returns the number of calls that timed out. */
  failed(): number;
  stop(): Promise<void>;
}

/**
 * Starts an open-loop load: calls follow a fixed schedule, regardless of earlier responses.
 *
 * @param rate Calls per second.
 */
export function startLoad(cluster: NodeCluster, rate: number): SoakLoad {
  const random = seededRandom(1);
  const startMs = performance.now();
  const stopping = new AbortController();
  let number = 0;
  let failed = 0;
  let latenciesMs: number[] = [];

  async function work(): Promise<void> {
    while (!stopping.signal.aborted) {
      const own = number++;
      const dueMs = startMs + own * 1000 / rate;
      const waitMs = dueMs - performance.now();
      if (waitMs > 0) await soakPause(waitMs);
      if (stopping.signal.aborted) return;
      const isDone = await callUntilDone(cluster, callOf(random, own), own, stopping.signal);
      if (isDone) latenciesMs.push(performance.now() - dueMs);
      else if (!stopping.signal.aborted) failed += 1;
    }
  }

  const working = Promise.all(Array.from({ length: WORKERS }, work));
  return {
    takeLatencies: () => {
      const taken = latenciesMs;
      latenciesMs = [];
      return taken;
    },
    failed: () => failed,
    async stop(): Promise<void> {
      stopping.abort();
      await working;
    },
  };
}

/** The capacity of a node's idempotency table. Memory grows until the table is full. */
const REMEMBERED_KEYS = 100_000;

/**
 * Writes enough in advance that the idempotency table is full by the end of the warm-up.
 *
 * @param rate The calls per second of the load that follows.
 * @param warmUpSeconds The duration of the warm-up.
 */
export async function prefillStore(cluster: NodeCluster, rate: number, warmUpSeconds: number): Promise<void> {
  const writes = rate * (1 - 1 / READS_ONE_IN) * warmUpSeconds;
  const random = seededRandom(2);
  let left = Math.ceil(REMEMBERED_KEYS - writes);
  const signal = new AbortController().signal;
  const work = async (): Promise<void> => {
    while (left > 0) {
      const number = -left--;
      const call = callOf(random, number * READS_ONE_IN * DELETES_ONE_IN + 2);
      await callUntilDone(cluster, call, -number, signal);
    }
  };
  await Promise.all(Array.from({ length: 2 * WORKERS }, work));
}

type CallOnce = (node: ClusterNode) => Promise<boolean>;

/** Creates a call whose idempotency key makes it safe to retry. */
function callOf(random: Random, number: number): CallOnce {
  const prefix = String(randomBelow(random, PREFIXES)).padStart(2, "0");
  const key = `soak/${prefix}/${randomBelow(random, KEYS_OF_PREFIX)}`;
  const options = { timeoutMs: ATTEMPT_TIMEOUT_MS, idempotencyKey: `soak-${number}` };
  if (number % READS_ONE_IN === 0) {
    return async ({ client }) => (await client.get(key, options)).kind === "ok";
  }
  if (number % DELETES_ONE_IN === 1) {
    const path = `/v1/kv/${encodeURIComponent(key)}`;
    return async ({ client }) => (await client.request("DELETE", path, undefined, options)).kind === "ok";
  }
  const value = `${number}`.padEnd(VALUE_BYTES, "x");
  return async ({ client }) => (await client.put(key, value, options)).kind === "ok";
}

async function callUntilDone(
  cluster: NodeCluster,
  call: CallOnce,
  number: number,
  signal: AbortSignal,
): Promise<boolean> {
  const endMs = performance.now() + CALL_TIMEOUT_MS;
  for (let at = number; performance.now() < endMs; at++) {
    const up = cluster.up();
    const node = up[at % up.length];
    if (node && await call(node)) return true;
    if (signal.aborted) return false;
    await soakPause(PAUSE_MS);
  }
  return false;
}

/** Waits. */
export function soakPause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, Math.max(0, ms)));
}
