import { type Clock, pause } from "../../base/mod.ts";
import type { Epoch, MemberId } from "../../pg/cluster/mod.ts";
import type { CancelVerdict } from "./loop/mod.ts";

/** A cancel request that a loop holds until it knows whether the backend waits for standbys. */
export interface HeldCancel {
  /** The index of the loop that holds the request. `id` is unique within that loop. */
  readonly loop: number;
  readonly id: number;
  /** The primary that runs the target session. */
  readonly member: MemberId;
  readonly epoch: Epoch;
  /** The pid of the session's backend. */
  readonly pid: number;
}

/** The dependencies of {@linkcode createCancelGate}. */
export interface CancelGateOptions {
  readonly clock: Clock;
  /** Whether an epoch is still open. */
  isLive(epoch: Epoch): boolean;
  /** Returns the backends of a primary that wait for synchronous replication. */
  syncWaiters(
    member: MemberId,
  ): Promise<ReadonlySet<number>>;
  /** Receives the verdict on a request. */
  settle(request: HeldCancel, verdict: CancelVerdict): void;
}

/** Decides when cancel requests may be forwarded to the primary. */
export interface CancelGate {
  /** Queues a request. Its verdict follows later. */
  add(request: HeldCancel): void;
  /** Resolves when no request is held. That happens soon after the open epoch ends. */
  idle(): Promise<void>;
}

/** The minimum interval between queries. Clients can send any number of requests, so all held ones share a query. */
const QUERY_INTERVAL_MS = 20;

/**
 * Holds cancel requests back while their backends wait for standbys. PostgreSQL would end the wait and report success
 * for a commit that no standby has (T1). A failed query counts as waiting.
 *
 * @param options The dependencies.
 */
export function createCancelGate(options: CancelGateOptions): CancelGate {
  const { clock } = options;
  /** Each request, and whether it was held because its statement waited. */
  const held = new Map<HeldCancel, boolean>();
  let running: Promise<void> | null = null;
  let askedMs = -Infinity;

  async function run(): Promise<void> {
    while (held.size > 0) {
      const pauseMs = askedMs + QUERY_INTERVAL_MS - clock.nowMs();
      if (pauseMs > 0) {
        await pause(clock, pauseMs);
      }
      askedMs = clock.nowMs();
      await checkHeldCancels(options, held);
    }
  }

  function begin(): void {
    running ??= run().finally(() => {
      running = null;
      if (held.size > 0) begin();
    });
  }

  return {
    add: (request) => {
      held.set(request, false);
      begin();
    },
    idle: async () => {
      while (running) await running;
    },
  };
}

async function checkHeldCancels(
  { isLive, syncWaiters, settle }: CancelGateOptions,
  held: Map<HeldCancel, boolean>,
): Promise<void> {
  const end = (request: HeldCancel, verdict: CancelVerdict): void => {
    held.delete(request);
    settle(request, verdict);
  };
  const asked: HeldCancel[] = [];
  for (const request of [...held.keys()]) {
    if (isLive(request.epoch)) asked.push(request);
    else end(request, "over");
  }
  // Only one epoch is open, so all requests target the same primary.
  const [first] = asked;
  if (!first) return;
  const waiters = await syncWaiters(first.member).catch(() => null);
  for (const request of asked) {
    if (waiters === null || waiters.has(request.pid)) held.set(request, true);
    else end(request, held.get(request) ? "after_wait" : "at_once");
  }
}
