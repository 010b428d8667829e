import { readEvents } from "../../../base/mod.ts";
import type { ClusterNode } from "../../kits/nodes/mod.ts";
import { PREFIXES, soakPause } from "./load.ts";

const RECONNECT_PAUSE_MS = 200;
/** One in this many watchers watches all keys and checks that no revision is skipped. */
const ALL_ONE_IN = 30;
/** One in this many watchers follows the node's events instead of keys. */
const EVENTS_ONE_IN = 10;
/** One in this many watchers repeatedly connects for a short time. */
const BRIEF_ONE_IN = 10;
const BRIEF_MS = 2000;

export interface SoakWatchStats {
  /** Events of all watchers. */
  readonly events: number;
  readonly reconnects: number;
  /** Violations: skipped, duplicated or reordered revisions. */
  readonly faults: readonly string[];
}

/** Watchers that always reconnect to the same node and resume after their last event. */
export interface SoakWatchers {
  seen(): SoakWatchStats;
  stop(): Promise<void>;
}

interface Seen {
  events: number;
  reconnects: number;
  readonly faults: string[];
}

/**
 * Starts the watchers.
 *
 * @param nodes The nodes, assigned to the watchers round-robin.
 * @param count How many watchers.
 */
export function startWatchers(nodes: readonly ClusterNode[], count: number): SoakWatchers {
  const stopping = new AbortController();
  const seen: Seen = { events: 0, reconnects: 0, faults: [] };
  const watching = Promise.all(Array.from({ length: count }, (_, at) => {
    const node = nodes[at % nodes.length];
    if (!node) return null;
    return at % EVENTS_ONE_IN === 2
      ? followEvents(node, at, seen, stopping.signal)
      : watch(node, at, seen, stopping.signal);
  }));
  return {
    seen: () => seen,
    async stop(): Promise<void> {
      stopping.abort();
      await watching;
    },
  };
}

async function watch(node: ClusterNode, number: number, seen: Seen, signal: AbortSignal): Promise<void> {
  const isAll = number % ALL_ONE_IN === 0;
  const isBrief = number % BRIEF_ONE_IN === 1;
  const prefix = String(number % PREFIXES).padStart(2, "0");
  const query = isAll ? "" : `?prefix=soak/${prefix}/`;
  const place: Place = { last: null, seen, isAll, number };
  while (!signal.aborted) {
    if (!isBrief && place.last !== null) seen.reconnects += 1;
    const leaving = new AbortController();
    const leave = (): void => leaving.abort();
    signal.addEventListener("abort", leave);
    const timer = isBrief ? setTimeout(leave, BRIEF_MS) : undefined;
    await once(node, `/v1/watch${query}`, place, leaving.signal)
      // The node is restarting, or this watcher has disconnected.
      .catch(() => {});
    clearTimeout(timer);
    signal.removeEventListener("abort", leave);
    if (!signal.aborted) await soakPause(RECONNECT_PAUSE_MS);
  }
}

interface Place {
  last: number | null;
  readonly seen: Seen;
  readonly isAll: boolean;
  readonly number: number;
}

async function once({ client }: ClusterNode, path: string, place: Place, signal: AbortSignal): Promise<void> {
  const headers: HeadersInit = place.last === null ? {} : { "last-event-id": String(place.last) };
  const response = await client.fetch(path, { headers, signal });
  if (!response.body) return;
  if (response.status !== 200) {
    // The node has compacted this revision. Start over, like a client that rereads the keys.
    if (response.status === 410) place.last = null;
    return await response.body.cancel();
  }
  for await (const { event, id, data } of readEvents(response.body, { signal })) {
    take(place, event, Number(id ?? place.last), data);
  }
}

function take(place: Place, event: string, id: number, data: string): void {
  const { last, seen, isAll, number } = place;
  if (event === "change") {
    seen.events += 1;
    const told = Number(/"revision":(\d+)/.exec(data)?.[1]);
    const isNext = last === null || (isAll ? told === last + 1 : told > last);
    if (!isNext || told !== id) {
      seen.faults.push(`watcher ${number}: revision ${told} behind ${last}`);
    }
  } else if (event === "compacted") {
    place.last = null;
    return;
  }
  place.last = id;
}

/** Follows a node's events and checks that none is skipped or duplicated within one run of the node. */
async function followEvents({ client }: ClusterNode, number: number, seen: Seen, signal: AbortSignal): Promise<void> {
  let last: string | null = null;
  while (!signal.aborted) {
    const headers: HeadersInit = last === null ? {} : { "last-event-id": last };
    if (last !== null) seen.reconnects += 1;
    try {
      const response: Response = await client.fetch("/v1/events", { headers, signal });
      if (!response.body) continue;
      for await (const event of readEvents(response.body, { signal })) {
        if (event.id === null) continue;
        const isLost = event.event === "lost";
        if (isLost || event.event === "now") last = event.id;
        else last = nextId(last, event.id, number, seen);
      }
    } catch {
      // The node is restarting, or this watcher is stopping.
    }
    if (!signal.aborted) await soakPause(RECONNECT_PAUSE_MS);
  }
}

function nextId(last: string | null, id: string, number: number, seen: Seen): string {
  seen.events += 1;
  const [boot, sequence] = id.split("-");
  const [formerBoot, former] = last?.split("-") ?? [];
  const isNext = boot === formerBoot && Number(sequence) === Number(former) + 1;
  if (!isNext) {
    seen.faults.push(`follower ${number}: event ${id} behind ${last}`);
  }
  return id;
}
