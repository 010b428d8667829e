/**
 * The barrier is a test commit that k standbys of a sync rule must flush (R20). WAL is sequential, so they then have
 * every earlier commit too. Only after that may clients connect to a new primary, and older sync rules be retired.
 *
 * @module
 */
import { type Lsn, pollUntil } from "../../../base/mod.ts";
import { hasDataDir, parseApplicationName, synchronousStandbyNames, type SyncRule } from "../../cluster/mod.ts";
import { hasCode, InstanceError, lacksTransactionIds } from "../../instance/mod.ts";
import type { StepOf } from "../../policy/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { ServerParts } from "../steps/parts.ts";
import type { ServerControl } from "../steps/server.ts";
import type { TakeoverFailures } from "./failures.ts";
import type { SyncStandbys } from "./sync_standbys.ts";

/** How long one try of the barrier lasts. */
const BARRIER_TIMEOUT_MS = 2000;
/** The timeout for observing that a commit blocks under the placeholder. */
const SEE_WAITING_TIMEOUT_MS = 5000;
const SEE_WAITING_RETRY_MS = 100;
/** The poll interval for the standbys' flush positions. */
const BARRIER_POLL_MS = 2;

/** Commits barriers, and verifies that the standbys have flushed them. */
export class Barrier {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #observer: Observer;
  #passedAtMs = 0;

  constructor(
    { ctx, files, observer }: ServerParts,
    private readonly server: ServerControl,
    private readonly syncStandbys: SyncStandbys,
    private readonly failures: TakeoverFailures,
  ) {
    this.#ctx = ctx;
    this.#files = files;
    this.#observer = observer;
  }

  /** When the last barrier passed, on the monotonic clock. */
  get passedAtMs(): number {
    return this.#passedAtMs;
  }

  /**
   * Commits a transaction, and waits until k of the rule's standbys have flushed it. Throws on a timeout, and can then
   * be retried. With `seeWaiting`, it first verifies that PostgreSQL makes commits wait at all.
   *
   * @param after A running promotion, for which the commit waits.
   */
  async commit({ rule, seeWaiting }: Omit<StepOf<"barrier">, "kind">, after?: Promise<void>): Promise<void> {
    const { pg, log, clock } = this.#ctx;
    const { signal } = this.#ctx.scope;
    // After `synchronous_standby_names` was empty, commits ignore a new value until the checkpointer publishes it (T8).
    if (seeWaiting) await this.#verifyStandbyList(rule);
    const timeoutMs = BARRIER_TIMEOUT_MS;
    const { lsn } = await pg.barrier({ timeoutMs, after }).catch((error) => {
      // Near wraparound nobody can commit, so a WAL record without a transaction ID takes its place (T45).
      if (lacksTransactionIds(error)) return pg.writeRecord({ timeoutMs });
      if (!hasCode(error, "timeout")) throw error;
      throw new InstanceError("timeout", "The first commit after promotion is waiting for a standby to confirm it");
    });

    // Check in pg_stat_replication that the standbys which flushed the record are those of this rule.
    const checkHolders = async (): Promise<true | null> => {
      const holders = await this.#countHolders(rule, lsn);
      return holders >= rule.required ? true : null;
    };
    const isHeld = await pollUntil(checkHolders, {
      clock,
      timeoutMs,
      everyMs: BARRIER_POLL_MS,
      signal,
    });
    if (!isHeld) {
      throw new InstanceError(
        "timeout",
        `Timed out after ${timeoutMs} ms waiting for standbys to confirm the first commit after promotion ` +
          `(${rule.required} required)`,
      );
    }

    this.failures.clear();
    this.server.recordBarrier(rule);
    this.#observer.probe.writes.recordBarrier();
    this.#passedAtMs = clock.nowMs();
    log("info", "test_commit_confirmed", "Test commit was confirmed", { rule: rule.number });
  }

  /** Verifies that commits wait for standbys, by watching one block under the placeholder. Then applies `rule` (T8). */
  async #verifyStandbyList(rule: SyncRule): Promise<void> {
    const { pg, log, clock, scope } = this.#ctx;
    const limit = { timeoutMs: SEE_WAITING_TIMEOUT_MS };
    const isListEnforced = (): Promise<boolean> =>
      pg.isCommitWaiting(limit).catch((error) => {
        if (!lacksTransactionIds(error)) throw error;
        // No commit is possible near wraparound, so make sure that the checkpointer has published the list instead.
        return pg.isListPublished(limit);
      });
    try {
      await this.syncStandbys.applyRule(null);
      // The checkpointer does not reload during an immediate checkpoint, such as that of another node's clone.
      const retry = { ...limit, clock, signal: scope.signal, everyMs: SEE_WAITING_RETRY_MS };
      const isEnforced = await pollUntil(async () => await isListEnforced() || null, retry);
      if (!isEnforced) throw new Error("Could not check that commits wait for standbys");
    } catch (error) {
      // Under the placeholder every commit blocks, including one that would fix this failure.
      await this.#files.apply({ names: synchronousStandbyNames(rule) });
      this.#files.recordLoaded({ rule: null });
      throw error;
    }

    this.#files.confirmStandbyList();
    log("info", "synchronous_commit_verified", "Verified that commits wait for synchronous standbys");
    await this.syncStandbys.applyRule(rule);
  }

  /** Counts the rule's standbys that have flushed `lsn`. Two connections with the same name count once (T11). */
  async #countHolders(rule: SyncRule, lsn: Lsn): Promise<number> {
    if (rule.required === 0) return 0;
    const { replication } = await this.#ctx.pg.status.observe(SHORT_QUERY);
    const holders = new Set<string>();
    for (const { name, flushLsn } of replication) {
      const named = parseApplicationName(name);
      const hasFlushed = flushLsn !== null && flushLsn >= lsn;
      // A standby whose name has another epoch does not count. In a failover it would report its position in that
      // epoch, and could lose to a node with less WAL (R3).
      if (named?.epoch !== rule.epoch || !hasFlushed) continue;
      if (hasDataDir(rule.standbys, named.copy)) holders.add(name);
    }
    return holders.size;
  }
}
