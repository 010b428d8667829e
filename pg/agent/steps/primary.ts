import { backoffMs, describeQuorum, formatLsn, type Lsn, messageOf, pollUntil } from "../../../base/mod.ts";
import {
  type ClusterState,
  continuesTimeline,
  copyOfName,
  type Epoch,
  grantOf,
  hasCopy,
  isRuleChanging,
  mustReconnect,
  nameOf,
  newestRule,
  PLACEHOLDER_LIST,
  recordOf,
  SWITCHOVER,
  synchronousStandbyNames,
  type SyncRule,
  type Timeline,
} from "../../cluster/mod.ts";
import {
  hasCode,
  InstanceError,
  isSystemError,
  lacksTransactionIds,
  type ReplicationRoles,
  sqlStateOf,
  TOO_MANY_CONNECTIONS,
} from "../../instance/mod.ts";
import { awaitsStandbys, localEpoch, type LocalView, UNGRANTED } from "../../policy/mod.ts";
import { BRIEFLY, type Context } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { ServerControl, ServerParts } from "./server.ts";
import type { ClusterParameters, ServerFiles } from "../config/server_files.ts";

/** If the winner last served this much earlier than the leader thinks, nobody has seen when writes stopped. */
const UNSEEN_GAP_MS = 10_000;
/** The pause before a winner tries again to promote or to pass its barrier. */
const RETRY = { firstMs: 50, maxMs: 5000 };
/** How long one try of the barrier lasts. */
const BARRIER_TIMEOUT_MS = 2000;
/** How long a commit has to be seen waiting. */
const SEE_WAITING_TIMEOUT_MS = 5000;
/** How often the barrier's holders are counted. */
const BARRIER_POLL_MS = 2;
/** How long roles may take to be changed, and sessions under them to end. */
const LOGINS_TIMEOUT_MS = 5000;
/** How long the server may take to stop, to start and to promote. */
const RESTART_TIMEOUT_MS = 60_000;
/** How long the checkpoint after a promotion may take. */
const CHECKPOINT_TIMEOUT_MS = 600_000;

/** The checkpoints before a switchover. The last begins so early that it ends before the leader gives up. */
const CHECKPOINTS = { max: 3, shortMs: 150, withinMs: SWITCHOVER.cancelMs / 3 };

/** How long the clients that reconnect after an opening have the machine to themselves. */
const CLIENTS_FIRST_MS = 200;

/** The steps of a winner and of a primary: sync rule, promotion, barrier, opening and checkpoints. */
export class Primary {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  #barrierPassedAtMs = 0;
  /** The epoch in which a promotion with lower limits failed; 0 for none. */
  #loweringFailed = 0;
  /** The epoch on whose timeline this primary has made a checkpoint. */
  #checkpointEpoch = 0;
  /** The last switchover whose checkpoint has finished, and the one whose checkpoint runs; 0 for none. */
  #checkpointed = 0;
  #checkpointingFor = 0;
  /** The failed steps of this winner, until it gets on. */
  #failed: { epoch: Epoch; count: number; firstAtMs: number; lastAtMs: number; error: unknown } | null = null;

  constructor({ ctx, files, parameters, observer }: ServerParts, private readonly server: ServerControl) {
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parameters;
    this.#observer = observer;
  }

  view(): Pick<LocalView, "checkpointEpoch" | "checkpointed" | "checkpointingFor" | "openFailure"> {
    const { state, nowMs } = this.#ctx;
    if (state.phase.kind !== "granted" || state.phase.epoch !== this.#failed?.epoch) this.#failed = null;
    const failed = this.#failed;
    return {
      checkpointEpoch: this.#checkpointEpoch,
      checkpointed: this.#checkpointed,
      checkpointingFor: this.#checkpointingFor,
      ...failed && {
        openFailure: {
          count: failed.count,
          sinceMs: nowMs - failed.firstAtMs,
          cause: failed.error instanceof InstanceError ? failed.error.sqlState ?? failed.error.code : "other",
          message: messageOf(failed.error),
          isRetryDue: nowMs - failed.lastAtMs >= backoffMs(failed.count, RETRY),
        },
      },
    };
  }

  /** Counts a failed step against this node's takeover, unless it only lacks standbys (R21). */
  recordFailure(error: unknown): void {
    const { state, view, nowMs } = this.#ctx;
    const phase = view && localEpoch(state, view)?.phase;
    if (!view || phase?.kind !== "granted") return;
    const { count = 0, firstAtMs = nowMs } = this.#failed ?? {};
    this.#failed = awaitsStandbys(state, view.server)
      ? null
      : { epoch: phase.epoch, count: count + 1, firstAtMs, lastAtMs: nowMs, error };
  }

  /** Has the server follow a rule: the placeholder for null (R18, R20). */
  async applyRule(rule: SyncRule | null): Promise<void> {
    const { log, server } = this.#ctx;
    const files = this.#files;
    const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
    if (rule && server?.kind === "standby") return await this.#preparePromotion(rule, names);
    const changed = await files.write({ names });
    // The list in effect is unknown until the reload is confirmed.
    if (changed) files.loaded({ rule: null });
    if (files.rendered.rule === null) await files.reloadSettings();
    if (names === "") files.mayHaveBeenEmpty = true;
    if (rule) await this.#endOldSenders(rule);
    files.loaded({ rule: rule?.number ?? 0 });
    if (rule && changed) log("info", `Commits wait for ${describeWait(this.#ctx.state, rule)}`);
  }

  /**
   * Prepares the promotion concurrently, because writes are down: sync rule and closing in one reload, the fillers, and
   * the data's epoch (R17, R19, R22).
   */
  async #preparePromotion(rule: SyncRule, names: string): Promise<void> {
    const { pg, state, store, log } = this.#ctx;
    const grant = grantOf(state, rule.epoch);
    await Promise.all([
      store.enterEpoch(rule.epoch, { ...grant && { promotesTo: grant.timeline } }),
      this.server.close({ names }),
      grant && pg.wal.createFillerHistory(grant.timeline),
    ]);
    if (names === "") this.#files.mayHaveBeenEmpty = true;
    this.#files.loaded({ rule: rule.number });
    log("info", `Commits will wait for ${describeWait(this.#ctx.state, rule)}`);
  }

  /**
   * Terminates walsenders that may still use the old list. Commits that they released must precede the barrier, or it
   * would not prove that the new rule's standbys hold them (R18, R20).
   */
  async #endOldSenders(rule: SyncRule): Promise<void> {
    const { state, pg } = this.#ctx;
    if (!isRuleChanging(state)) return;
    const { replication } = await pg.status.observe(BRIEFLY);
    await pg.sessions.endWalSenders(
      replication.map(({ name }) => name).filter((name) => {
        const named = copyOfName(name);
        return named !== null && mustReconnect(state, rule, named.copy);
      }),
    );
  }

  /** Enables the members' replication roles and disconnects unwanted ones. */
  async setLogins(members: ReplicationRoles): Promise<void> {
    const { pg, log } = this.#ctx;
    // pg_hba.conf must admit the roles before the report says so.
    await this.#files.reconcileLogin();
    for (const role of await pg.logins.setReplicationRoles(members, { timeoutMs: LOGINS_TIMEOUT_MS })) {
      log(
        "error",
        `The role ${role} streamed under the name of a member, as if it were a standby: its session was ended, and it may not stream any more (NOREPLICATION). See docs/guides/security.md`,
      );
    }
  }

  /** Promotes. The announcement and a first try of the barrier then run concurrently. */
  async promoteAndAnnounce(timeline: Timeline): Promise<void> {
    const promoted = this.#promote(timeline);
    const { rendered, mayHaveBeenEmpty } = this.#files;
    const rule = newestRule(this.#ctx.state);
    const isInForce = rule !== null && rendered.rule === rule.number && !mayHaveBeenEmpty &&
      rule.standbys.length >= rule.required;
    // If it fails, a later step retries.
    const barrier = isInForce && this.commitBarrier(rule, false, promoted).catch(this.#ctx.debug);
    try {
      await promoted;
      await this.announcePromotion(this.#ctx.saved.epoch, timeline);
    } finally {
      await barrier;
    }
  }

  /** Promotes to the timeline of the grant (R17, R19). The guard begins while PostgreSQL is busy with it (R8). */
  async #promote(timeline: Timeline): Promise<void> {
    const { pg, log, server } = this.#ctx;
    if (!await this.#tryPromoteWithoutHotStandby(timeline)) {
      if (!await this.#observer.standby.isPromoting()) await pg.wal.createFillerHistory(timeline);
      const timeoutMs = this.#ctx.deadlines.promotionMs;
      if (server?.kind === "standby") await this.#observer.standby.beginPromotion(server);
      await pg.promote({ timeoutMs, meanwhile: () => this.server.holdGuard() });
    }
    this.#failed = null;
    this.server.hasPromotionDied = false;
    log("info", `Promoted to timeline ${timeline}`);
  }

  /**
   * Promotes without hot standby if a promotion with it has died (T44), or if a switchover is to lower the settings that
   * standbys must match (T30). That needs an extra restart. The sync rule, closed pg_hba.conf and epoch are already on
   * disk and bind the restarted server, even if the agent dies meanwhile.
   */
  async #tryPromoteWithoutHotStandby(timeline: Timeline): Promise<boolean> {
    const { pg, state, log, saved: { epoch } } = this.#ctx;
    const mayLower = this.#loweringFailed !== epoch &&
      recordOf(state, epoch)?.kind === "switchover";
    if (mayLower) await this.#parameters.prepareStart();
    const names = mayLower ? (await pg.files.settingsToLower()).join(", ") : "";
    const lowers = names !== "";
    if (!lowers && (!this.server.hasPromotionDied || this.#observer.isWarm)) return false;
    log("info", `Restarting PostgreSQL during the promotion${lowers ? ` to lower ${names}` : ", without hot standby"}`);
    this.#observer.isRestarting = true;
    try {
      await pg.promoteWithoutHotStandby({ timeline, lowers, timeoutMs: RESTART_TIMEOUT_MS });
    } catch (error) {
      if (!lowers) throw error;
      this.#loweringFailed = epoch;
      this.#parameters.fault = `${names} could not be lowered: ${messageOf(error)}`;
      throw new Error(this.#parameters.fault);
    } finally {
      this.#observer.isRestarting = false;
    }
    await this.server.holdGuard();
    this.#parameters.resetStatus();
    return true;
  }

  /** Commits the fork point of the new timeline. Later positions belong to this epoch (R14). */
  async announcePromotion(epoch: Epoch, timeline: Timeline): Promise<void> {
    const { pg, ports, state, store, options: { id }, saved: { incarnation } } = this.#ctx;
    const grant = grantOf(state, epoch);
    const switchLsn = grant && continuesTimeline(state, grant)
      ? grant.startLsn
      : (await pg.wal.history(timeline))?.switchLsn;
    if (switchLsn === undefined || incarnation === null) throw new Error(`There is no history of timeline ${timeline}`);
    if (switchLsn < (grant?.startLsn ?? 0)) {
      await store.enterEpoch(UNGRANTED);
      throw new Error(
        `Recovery ended at ${formatLsn(switchLsn)}, before the position that won the epoch: check this node's disk`,
      );
    }
    await this.#ctx.commit({
      type: "promoted",
      epoch,
      winner: { id, incarnation },
      switchLsn,
      atMs: ports.wallMs(),
    });
  }

  /**
   * Passes the barrier: a synchronous commit returns, and k of the rule's copies are seen to hold it. That it returns
   * proves nothing by itself (T8), so where the list may have been empty a commit must first be seen waiting under the
   * placeholder (R20). Where PostgreSQL assigns no transaction IDs, nobody can commit: a record without an ID then
   * takes the commit's place, and the checkpointer shows that the list is in force.
   */
  async commitBarrier(rule: SyncRule, seeWaiting: boolean, after?: Promise<void>): Promise<void> {
    const { pg, log, clock, scope: { signal } } = this.#ctx;
    if (seeWaiting) await this.#proveList(rule);
    const timeoutMs = BARRIER_TIMEOUT_MS;
    const { lsn } = await pg.barrier({ timeoutMs, after }).catch((error) => {
      if (lacksTransactionIds(error)) return pg.writeRecord({ timeoutMs });
      if (!hasCode(error, "timeout")) throw error;
      throw new InstanceError("timeout", "Its first commit waits for a standby to confirm it");
    });
    const isHeld = await pollUntil(async () => await this.#countHolders(rule, lsn) >= rule.required || null, {
      clock,
      timeoutMs,
      everyMs: BARRIER_POLL_MS,
      signal,
    });
    if (!isHeld) {
      throw new InstanceError(
        "timeout",
        `Timed out after ${timeoutMs} ms waiting until ${rule.required} standbys hold the barrier`,
      );
    }
    this.#failed = null;
    this.server.barrierRule = rule.number;
    this.#barrierPassedAtMs = this.#observer.probe.acknowledgedAtMs = clock.nowMs();
    log("info", "A test commit is confirmed", { rule: rule.number });
  }

  async #proveList(rule: SyncRule): Promise<void> {
    const { pg, log } = this.#ctx;
    const limit = { timeoutMs: SEE_WAITING_TIMEOUT_MS };
    try {
      await this.applyRule(null);
      const isInForce = await pg.isCommitWaiting(limit).catch((error) =>
        lacksTransactionIds(error) ? pg.isListPublished(limit) : Promise.reject(error)
      );
      if (!isInForce) throw new Error("Could not check that commits wait for standbys");
    } catch (error) {
      // Under the placeholder no commit ends, also not the one that would cure this failure.
      await this.#files.apply({ names: synchronousStandbyNames(rule) });
      this.#files.loaded({ rule: null });
      throw error;
    }
    this.#files.mayHaveBeenEmpty = false;
    log("info", "Checked that commits wait for standbys");
    await this.applyRule(rule);
  }

  async #countHolders(rule: SyncRule, lsn: Lsn): Promise<number> {
    if (rule.required === 0) return 0;
    const { replication } = await this.#ctx.pg.status.observe(BRIEFLY);
    const holders = new Set<string>();
    for (const { name, flushLsn } of replication) {
      const named = copyOfName(name);
      if (named?.epoch !== rule.epoch || (flushLsn ?? 0) < lsn) continue;
      if (hasCopy(rule.standbys, named.copy)) holders.add(name);
    }
    return holders.size;
  }

  /** Commits `opened` after k standbys hold the barrier commit. PostgreSQL accepts clients only after that (R20). */
  async announceOpening(epoch: Epoch, rule: number): Promise<void> {
    const { pg, ports, state, store, log, nowMs, options: { id }, saved: { incarnation } } = this.#ctx;
    if (incarnation === null) throw new Error("This node has no valid data directory");
    const atMs = ports.wallMs();
    const record = recordOf(state, epoch);
    const gapMs = record ? Math.max(0, Math.round(atMs - record.lostAtMs)) : 0;
    // After a stop of all nodes, the leader counts only from its own start.
    const isGapKnown = record && record.kind !== "bootstrap" && nowMs - this.#ctx.servedAtMs <= gapMs + UNSEEN_GAP_MS;
    const proposed = ports.propose({
      type: "opened",
      epoch,
      winner: { id, incarnation },
      rule,
      barrierAtMs: Math.round(atMs - (nowMs - this.#barrierPassedAtMs)),
      gapMs: isGapKnown ? gapMs : null,
      atMs,
    });
    // The open pg_hba.conf is written while the proposal is pending, but reloaded only after it is committed.
    this.#files.loaded({ hba: null });
    const [result] = await Promise.all([proposed, this.#files.write({ hba: "open" })]);
    if (result.kind === "refused") throw new Error(result.why);
    await pg.reload({ settle: false });
    this.#files.loaded({ hba: "open" });
    log("info", "Accepting clients as primary", { epoch: store.saved.epoch });
  }

  /**
   * Runs the checkpoint before a switchover (R32) in the background. Meanwhile the loop may have to apply a sync rule
   * or fence the primary (R6, R28). If it fails, the switchover is cancelled while the primary still serves.
   */
  async checkpointFor(switchover: number): Promise<void> {
    const { ports, store, log, warn, waker } = this.#ctx;
    this.#checkpointingFor = switchover;
    try {
      // The checkpoint only shortens the shutdown, so a server that cannot be asked for it does without.
      await this.#checkpointUntilShort().catch((error) =>
        hasCode(error, "locked") || sqlStateOf(error) === TOO_MANY_CONNECTIONS || isSystemError(error) ||
        Promise.reject(error)
      );
      this.#checkpointed = switchover;
    } catch (error) {
      log("warning", `Cancelling the switchover after a failed checkpoint: ${messageOf(error)}`);
      await ports.propose({ type: "cancel_switchover", epoch: store.saved.epoch, number: switchover }).catch(warn);
    }
    this.#checkpointingFor = 0;
    waker.wake();
  }

  /** The shutdown has to write what was changed during the last checkpoint, so a long one is followed by another. */
  async #checkpointUntilShort(): Promise<void> {
    const ctx = this.#ctx;
    const firstMs = ctx.nowMs;
    for (let count = 0; count < CHECKPOINTS.max && ctx.nowMs - firstMs < CHECKPOINTS.withinMs; count++) {
      const startMs = ctx.nowMs;
      await ctx.pg.checkpoint({ timeoutMs: SWITCHOVER.checkpointMs });
      if (ctx.nowMs - startMs < CHECKPOINTS.shortMs) return;
    }
  }

  /** Makes the checkpoint that others need before they are rewound to this primary, beside all steps (T17). */
  async checkpointTimeline(): Promise<void> {
    const ctx = this.#ctx;
    const { epoch } = ctx.saved;
    try {
      await ctx.pause(ctx.state.phase.kind === "open" ? CLIENTS_FIRST_MS : 0);
      await ctx.pg.ensureCheckpoint({ timeoutMs: CHECKPOINT_TIMEOUT_MS });
      this.#checkpointEpoch = epoch;
      ctx.waker.wake();
    } catch (error) {
      ctx.log("info", `The checkpoint after the promotion failed and will be retried: ${messageOf(error)}`);
    }
  }
}

function describeWait(state: ClusterState, { required, standbys }: SyncRule): string {
  return describeQuorum(required, standbys.map(({ id }) => nameOf(state, id)));
}
