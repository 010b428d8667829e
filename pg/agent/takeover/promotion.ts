/**
 * The steps that turn the winner of an epoch into a primary that accepts writes (R19, R20), in their order:
 *
 * 1. `applyRule` closes the standby and sets its synchronous standbys.
 * 2. `promoteAndAnnounce` promotes it, and commits the fork point to the Raft log.
 * 3. `commitBarrier` proves that enough standbys have all of its WAL.
 * 4. `announceOpening` commits that, and only then admits clients.
 *
 * A running primary repeats steps 1 and 3, without closing, whenever its sync rule changes (R18).
 *
 * @module
 */
import { backoffMs, describeQuorum, formatLsn, type Lsn, messageOf, pollUntil } from "../../../base/mod.ts";
import {
  type ClusterState,
  continuesTimeline,
  type Epoch,
  grantOf,
  hasDataDir,
  isRuleChanging,
  mustReconnect,
  nameOf,
  newestRule,
  parseApplicationName,
  PLACEHOLDER_LIST,
  recordOf,
  synchronousStandbyNames,
  type SyncRule,
  type Timeline,
} from "../../cluster/mod.ts";
import { hasCode, InstanceError, lacksTransactionIds, type ReplicationRoles } from "../../instance/mod.ts";
import {
  awaitsStandbys,
  localEpoch,
  type OpenFailure,
  type StepOf,
  type TakeoverView,
  UNGRANTED,
} from "../../policy/mod.ts";
import type { ClusterParameters } from "../config/parameters.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import type { Reports } from "../core/reports.ts";
import type { Observer } from "../observe/observer.ts";
import type { GuardKeeper } from "../steps/guard.ts";
import type { ServerParts } from "../steps/parts.ts";
import type { ServerControl } from "../steps/server.ts";
import type { StartHistory } from "../steps/start_history.ts";

/** If the winner last served this much earlier than the leader thinks, nobody has seen when writes stopped. */
const UNOBSERVED_DOWNTIME_MS = 10_000;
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

/** The consecutive failed steps of a winner. */
interface TakeoverFailures {
  readonly epoch: Epoch;
  readonly count: number;
  readonly firstAtMs: number;
  readonly lastAtMs: number;
  readonly error: unknown;
}

/** Executes the steps of a winner and of a primary. */
export class Primary {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  readonly #reports: Reports;
  readonly #starts: StartHistory;
  readonly #guard: GuardKeeper;
  #barrierPassedAtMs = 0;
  /** The epoch in which a promotion with lower limits failed; 0 for none. */
  #loweringFailed = 0;
  /** Cleared when the promotion or the barrier succeeds. */
  #failed: TakeoverFailures | null = null;

  constructor(
    { ctx, files, parameters, observer, reports, starts, guard }: ServerParts,
    private readonly server: ServerControl,
  ) {
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parameters;
    this.#observer = observer;
    this.#reports = reports;
    this.#starts = starts;
    this.#guard = guard;
  }

  view(): TakeoverView {
    return { barrier: this.server.barrierRule, openFailure: this.#openFailure() };
  }

  /** The failures of the current takeover. Those of an epoch that has opened or ended are dropped. */
  #openFailure(): OpenFailure | null {
    const { state: { phase }, nowMs } = this.#ctx;
    if (phase.kind !== "granted" || phase.epoch !== this.#failed?.epoch) this.#failed = null;
    if (!this.#failed) return null;

    const { count, firstAtMs, lastAtMs, error } = this.#failed;
    return {
      count,
      sinceMs: nowMs - firstAtMs,
      cause: error instanceof InstanceError ? error.sqlState ?? error.code : "other",
      message: messageOf(error),
      isRetryDue: nowMs - lastAtMs >= backoffMs(count, RETRY),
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

  /** Sets `synchronous_standby_names` to a rule, or for null to the placeholder that blocks all commits (R18, R20). */
  async applyRule(rule: SyncRule | null): Promise<void> {
    const { log, server } = this.#ctx;
    const files = this.#files;
    const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
    if (rule && server?.kind === "standby") return await this.#preparePromotion(rule, names);

    const changed = await files.write({ names });
    // The list in effect is unknown until the reload is confirmed.
    if (changed) files.loaded({ rule: null });
    if (files.rendered.rule === null) await files.reloadSettings();
    if (names === "") files.distrustStandbyList();
    if (rule) await this.#terminateOldSenders(rule);
    files.loaded({ rule: rule?.number ?? 0 });
    if (rule && changed) log("info", `Commits wait for ${describeWait(this.#ctx.state, rule)}`);
  }

  /**
   * Prepares a standby for its promotion (R19). Writes are down, so three things run concurrently: saving the epoch,
   * closing under the new sync rule, and creating the history files that make PostgreSQL choose the granted timeline
   * (R17).
   */
  async #preparePromotion(rule: SyncRule, names: string): Promise<void> {
    const { pg, state, store, log } = this.#ctx;
    const grant = grantOf(state, rule.epoch);
    await Promise.all([
      store.enterEpoch(rule.epoch, grant ? { promotesTo: grant.timeline } : {}),
      this.server.close({ names }),
      grant ? pg.wal.createFillerHistory(grant.timeline) : null,
    ]);
    if (names === "") this.#files.distrustStandbyList();
    this.#files.loaded({ rule: rule.number });
    log("info", `Commits will wait for ${describeWait(this.#ctx.state, rule)}`);
  }

  /**
   * Terminates walsenders that may still use the old list. Commits that they released must precede the barrier, or it
   * would not prove that the new rule's standbys hold them (R18, R20).
   */
  async #terminateOldSenders(rule: SyncRule): Promise<void> {
    const { state, pg } = this.#ctx;
    if (!isRuleChanging(state)) return;
    const { replication } = await pg.status.observe(SHORT_QUERY);
    await pg.sessions.terminateWalSenders(
      replication.map(({ name }) => name).filter((name) => {
        const named = parseApplicationName(name);
        return named !== null && mustReconnect(state, rule, named.copy);
      }),
    );
  }

  /** Enables the members' replication roles and disconnects unwanted ones. */
  async setLogins(members: ReplicationRoles): Promise<void> {
    const { pg, log } = this.#ctx;
    // pg_hba.conf must admit the roles before the report says so.
    await this.#files.reconcileLogin();
    const impostors = await pg.logins.setReplicationRoles(members, { timeoutMs: LOGINS_TIMEOUT_MS });
    for (const role of impostors) {
      log(
        "error",
        `The role ${role} streamed under the name of a member, as if it were a standby: its session was ended, and it may not stream any more (NOREPLICATION). See docs/guides/security.md`,
      );
    }
  }

  /** Promotes. The announcement and a first try of the barrier then run concurrently. */
  async promoteAndAnnounce(timeline: Timeline): Promise<void> {
    const promoted = this.#promote(timeline);
    const barrier = this.#tryEarlyBarrier(promoted);
    try {
      await promoted;
      await this.announcePromotion(this.#ctx.saved.epoch, timeline);
    } finally {
      await barrier;
    }
  }

  /** Queues the barrier behind a promotion, if it needs no preparation. After any failure, a later step retries. */
  async #tryEarlyBarrier(promoted: Promise<void>): Promise<void> {
    const rule = newestRule(this.#ctx.state);
    if (rule === null || rule.standbys.length < rule.required) return;
    const isEnforced = this.#files.rendered.rule === rule.number && this.#files.view().standbyList === "enforced";
    if (isEnforced) await this.commitBarrier({ rule, seeWaiting: false }, promoted).catch(this.#ctx.debug);
  }

  /** Promotes to the timeline of the grant (R17, R19). The guard begins while PostgreSQL is busy with it (R8). */
  async #promote(timeline: Timeline): Promise<void> {
    const { pg, log, server } = this.#ctx;
    if (!await this.#tryPromoteWithoutHotStandby(timeline)) {
      if (!await this.#observer.standby.isPromoting()) await pg.wal.createFillerHistory(timeline);
      const timeoutMs = this.#ctx.deadlines.promotionMs;
      if (server?.kind === "standby") await this.#observer.standby.beginPromotion(server);
      await pg.promote({ timeoutMs, meanwhile: () => this.#guard.hold() });
    }

    this.#failed = null;
    this.#starts.recordPromotion("succeeded");
    log("info", `Promoted to timeline ${timeline}`);
  }

  /**
   * Promotes without hot standby if a promotion with it has died (T44), or if a switchover is to lower the settings
   * that standbys must match (T30). That needs an extra restart. The sync rule, closed pg_hba.conf and epoch are
   * already on disk and bind the restarted server, even if the agent dies meanwhile.
   */
  async #tryPromoteWithoutHotStandby(timeline: Timeline): Promise<boolean> {
    const { pg, state, log, saved: { epoch } } = this.#ctx;
    const mayLower = this.#loweringFailed !== epoch &&
      recordOf(state, epoch)?.kind === "switchover";
    if (mayLower) await this.#parameters.prepareStart();
    const names = mayLower ? (await pg.files.settingsToLower()).join(", ") : "";
    const lowers = names !== "";
    const mustAvoidHotStandby = this.#starts.hasPromotionDied && !this.#observer.isWarm;
    if (!lowers && !mustAvoidHotStandby) return false;

    log("info", `Restarting PostgreSQL during the promotion${lowers ? ` to lower ${names}` : ", without hot standby"}`);
    try {
      await this.#observer.duringRestart(() =>
        pg.promoteWithoutHotStandby({ timeline, lowers, timeoutMs: RESTART_TIMEOUT_MS })
      );
    } catch (error) {
      if (!lowers) throw error;
      this.#loweringFailed = epoch;
      const fault = `${names} could not be lowered: ${messageOf(error)}`;
      this.#parameters.recordFault(fault);
      throw new Error(fault, { cause: error });
    }

    await this.#guard.hold();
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
      // Acknowledged commits may be missing, so this data must neither open nor win again (R13).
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
   * Commits a transaction, and waits until k of the rule's standbys have flushed it. They then have all earlier WAL too
   * (R20). `after` is a running promotion, for which the commit waits.
   */
  async commitBarrier({ rule, seeWaiting }: Omit<StepOf<"barrier">, "kind">, after?: Promise<void>): Promise<void> {
    const { pg, log, clock, scope: { signal } } = this.#ctx;
    // A commit that returns proves nothing if PostgreSQL still ignores the list of standbys (T8).
    if (seeWaiting) await this.#verifyStandbyList(rule);
    const timeoutMs = BARRIER_TIMEOUT_MS;
    const { lsn } = await pg.barrier({ timeoutMs, after }).catch((error) => {
      // Near wraparound nobody can commit, so a WAL record without a transaction ID takes its place (T45).
      if (lacksTransactionIds(error)) return pg.writeRecord({ timeoutMs });
      if (!hasCode(error, "timeout")) throw error;
      throw new InstanceError("timeout", "Its first commit waits for a standby to confirm it");
    });

    const checkHolders = async (): Promise<true | null> => await this.#countHolders(rule, lsn) >= rule.required || null;
    const isHeld = await pollUntil(checkHolders, {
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
    this.server.recordBarrier(rule);
    this.#observer.probe.recordBarrier();
    this.#barrierPassedAtMs = clock.nowMs();
    log("info", "A test commit is confirmed", { rule: rule.number });
  }

  /** Verifies that commits wait for standbys, by watching one block under the placeholder. Then applies `rule` (T8). */
  async #verifyStandbyList(rule: SyncRule): Promise<void> {
    const { pg, log } = this.#ctx;
    const limit = { timeoutMs: SEE_WAITING_TIMEOUT_MS };
    try {
      await this.applyRule(null);
      const isEnforced = await pg.isCommitWaiting(limit).catch((error) => {
        if (!lacksTransactionIds(error)) throw error;
        return pg.isListPublished(limit);
      });
      if (!isEnforced) throw new Error("Could not check that commits wait for standbys");
    } catch (error) {
      // Under the placeholder every commit blocks, including one that would fix this failure.
      await this.#files.apply({ names: synchronousStandbyNames(rule) });
      this.#files.loaded({ rule: null });
      throw error;
    }

    this.#files.confirmStandbyList();
    log("info", "Checked that commits wait for standbys");
    await this.applyRule(rule);
  }

  /** Counts the rule's standbys that have flushed `lsn`. Two connections with the same name count once (T11). */
  async #countHolders(rule: SyncRule, lsn: Lsn): Promise<number> {
    if (rule.required === 0) return 0;
    const { replication } = await this.#ctx.pg.status.observe(SHORT_QUERY);
    const holders = new Set<string>();
    for (const { name, flushLsn } of replication) {
      const named = parseApplicationName(name);
      if (named?.epoch !== rule.epoch || (flushLsn ?? 0) < lsn) continue;
      if (hasDataDir(rule.standbys, named.copy)) holders.add(name);
    }
    return holders.size;
  }

  /** Commits `opened` after k standbys hold the barrier commit. PostgreSQL accepts clients only after that (R20). */
  async announceOpening(epoch: Epoch, rule: number): Promise<void> {
    const { pg, ports, store, log, nowMs, options: { id }, saved: { incarnation } } = this.#ctx;
    if (incarnation === null) throw new Error("This node has no valid data directory");
    const atMs = ports.wallMs();
    const proposed = ports.propose({
      type: "opened",
      epoch,
      winner: { id, incarnation },
      rule,
      barrierAtMs: Math.round(atMs - (nowMs - this.#barrierPassedAtMs)),
      gapMs: this.#downtimeMs(epoch, atMs),
      atMs,
    });

    // The open pg_hba.conf is written while the proposal is pending, but reloaded only after it is committed.
    this.#files.loaded({ hba: null });
    const [result] = await Promise.all([proposed, this.#files.write({ hba: "open" })]);
    if (result.kind === "refused") throw new Error(result.why);

    await pg.requestReload();
    this.#files.loaded({ hba: "open" });
    log("info", "Accepting clients as primary", { epoch: store.saved.epoch });
  }

  /** How long writes were down before an opening, for the history; null if that is unknown. */
  #downtimeMs(epoch: Epoch, openedAtMs: number): number | null {
    const { state, nowMs } = this.#ctx;
    const record = recordOf(state, epoch);
    if (!record || record.kind === "bootstrap") return null;

    const downtimeMs = Math.max(0, Math.round(openedAtMs - record.lostAtMs));
    // After a stop of all nodes, the leader counts only from its own start.
    const sinceServedMs = nowMs - this.#reports.servedAtMs;
    return sinceServedMs <= downtimeMs + UNOBSERVED_DOWNTIME_MS ? downtimeMs : null;
  }
}

function describeWait(state: ClusterState, { required, standbys }: SyncRule): string {
  return describeQuorum(required, standbys.map(({ id }) => nameOf(state, id)));
}
