import type { NodeCluster } from "../../kits/nodes/mod.ts";
import { soakPause } from "./load.ts";

const TTL_SECONDS = 20;
const KEEP_ALIVE_MS = 5000;
const CALL_TIMEOUT_MS = 2000;
/** One in this many leases is left to expire and then granted again. */
const LEFT_ONE_IN = 4;
/** The wait for an abandoned lease to expire. Expiry is at most two seconds late. */
const LEFT_MS = (TTL_SECONDS + 3) * 1000;

export interface SoakLeaseStats {
  readonly keptAlive: number;
  readonly granted: number;
  /** Violations: leases that expired early. */
  readonly faults: readonly string[];
}

/** Clients that renew some leases and let others expire. */
export interface SoakLeases {
  seen(): SoakLeaseStats;
  stop(): Promise<void>;
}

interface Seen {
  keptAlive: number;
  granted: number;
  readonly faults: string[];
}

/**
 * Starts the lease clients. Each lease has one key.
 *
 * @param count How many leases.
 */
export function startLeases(cluster: NodeCluster, count: number): SoakLeases {
  const stopping = new AbortController();
  const seen: Seen = { keptAlive: 0, granted: 0, faults: [] };
  const holding = Promise.all(Array.from({ length: count }, (_, at) => hold(cluster, at + 1, seen, stopping.signal)));
  return {
    seen: () => seen,
    async stop(): Promise<void> {
      stopping.abort();
      await holding;
    },
  };
}

async function hold(cluster: NodeCluster, number: number, seen: Seen, signal: AbortSignal): Promise<void> {
  let id = number;
  let aliveMs: number | null = null;
  // Stagger the clients.
  await wait((number % 50) * KEEP_ALIVE_MS / 50, signal);
  while (!signal.aborted) {
    const sentMs = performance.now();
    if (aliveMs === null) {
      id += 1_000_000;
      aliveMs = await grant(cluster, id) ? sentMs : null;
      if (aliveMs !== null) seen.granted += 1;
    } else if (number % LEFT_ONE_IN === 0) {
      await wait(LEFT_MS, signal);
      aliveMs = null;
      continue;
    } else {
      const answer = await ask(cluster, "keepalive", { ID: id });
      const isThere = answer === null ? null : answer.includes('"TTL"');
      const agoMs = performance.now() - aliveMs;
      if (isThere) {
        seen.keptAlive += 1;
        aliveMs = sentMs;
      } else if (isThere === false) {
        if (agoMs < TTL_SECONDS * 1000) {
          seen.faults.push(`lease ${id} ended ${agoMs} ms after it was kept`);
        }
        aliveMs = null;
      }
    }
    // Add jitter. Otherwise a stall would synchronize the clients and inflate the connection count.
    await wait(KEEP_ALIVE_MS * (0.5 + Math.random()), signal);
  }
}

async function grant(cluster: NodeCluster, id: number): Promise<boolean> {
  const lease = { ID: id, TTL: TTL_SECONDS };
  if (await ask(cluster, "grant", lease) === null) return false;
  const key = btoa(`lease/${id}`);
  return await ask(cluster, "../kv/put", { key, lease: id }) !== null;
}

async function ask(cluster: NodeCluster, call: string, body: unknown): Promise<string | null> {
  const up = cluster.up();
  const first = Math.floor(Math.random() * up.length);
  for (const { client } of [...up.slice(first), ...up.slice(0, first)]) {
    const options = { timeoutMs: CALL_TIMEOUT_MS };
    const path = call.startsWith("..") ? call.replace("..", "/v3") : `/v3/lease/${call}`;
    const answer = await client.request("POST", path, body, options);
    if (answer.kind === "ok") return JSON.stringify(answer.value);
  }
  return null;
}

async function wait(ms: number, signal: AbortSignal): Promise<void> {
  const endMs = performance.now() + ms;
  while (!signal.aborted && performance.now() < endMs) {
    await soakPause(Math.min(500, endMs - performance.now()));
  }
}
