/**
 * Builds the view of a standby: where its WAL ends, how far it has replayed, and whether it streams.
 *
 * PostgreSQL's own positions are unreliable after a restart (T12). So while a standby does not stream, its end of WAL
 * is read from the files (R13).
 *
 * As in PostgreSQL, an LSN of 0 means that the position is unknown. Parameters named `postmaster` are PIDs.
 *
 * @module
 */
import { type Lsn, nullIfMissing, type PortState } from "../../../base/mod.ts";
import { type Draft, type Epoch, grantOf, type MemberId, newestEpoch } from "../../cluster/mod.ts";
import type { OutsideView, ServerObservation } from "../../instance/mod.ts";
import type { StandbyServer, WalEnd } from "../../policy/mod.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import { type UpstreamActivity, UpstreamWatch } from "./upstream_watch.ts";

/** Stands for the postmaster's PID while the server is stopped. */
export const NO_POSTMASTER = 0;

/** The raw facts about a standby, from a query or from its files and processes. */
interface StandbyFacts extends
  Pick<
    StandbyServer,
    "receiver" | "streaming" | "isReplayBlocked" | "sessions" | "unanswered" | "replayLsn" | "timeline" | "pausedFor"
  > {
  readonly activity: UpstreamActivity | null;
  /** The walreceiver, while it streams; else null. */
  readonly pid: number | null;
  readonly receiveLsn: Lsn;
  /** Replay counts as done if the WAL ends here or before. */
  readonly doneLsn: Lsn;
}

/** Observes a standby's replay and its upstream (R7, R13). */
export class Standby {
  readonly upstream: UpstreamWatch;
  /** Whether the search for the end of WAL is incomplete. Each observation reads only a part. */
  #isScanningWal = false;
  /** The startup process, if it waited for WAL. */
  #sleepingStartupPid: number | null = null;
  /** The last replay position that a query returned. */
  #replayLsn: Lsn | null = null;
  /** The postmaster that this agent has asked to promote, in which epoch, and the standby that it was then. */
  #promoting: { readonly pid: number; readonly epoch: Epoch; readonly view: StandbyServer } | null = null;

  constructor(private readonly ctx: Context) {
    this.upstream = new UpstreamWatch(ctx.nowMs);
  }

  get isScanningWal(): boolean {
    return this.#isScanningWal;
  }

  /** Builds the view of a standby from the result of a query. */
  async observe(postmaster: number, observation: ServerObservation): Promise<StandbyServer> {
    const { pg, ports, debug, saved } = this.ctx;
    const { receiver, isReplayBlocked, sessions } = observation;
    const receiveLsn = observation.receiveLsn ?? 0;
    const replayLsn = observation.replayLsn ?? 0;
    // A walreceiver briefly reports "streaming" even if its upstream has removed the WAL that it needs.
    const upstreamReport = saved.upstream ? ports.reportOf(saved.upstream.id) : null;
    const oldestLsn = upstreamReport?.oldestLsn;
    const isWalRemoved = oldestLsn !== undefined && Math.max(receiveLsn, replayLsn) < oldestLsn;
    const streaming = receiver?.status === "streaming" && !isWalRemoved;

    // No error of this extra query may fail the observation. The next observation repeats it.
    const pausedFor = observation.replayPaused ? await pg.status.settingsBelowPrimary(SHORT_QUERY).catch(debug) : null;
    this.#sleepingStartupPid = observation.startupWaits ? observation.startupPid : null;
    this.#replayLsn = observation.replayLsn;

    const facts: Draft<StandbyFacts> = {
      activity: receiver?.lastMessageAt
        ? { messageId: `${receiver.lastMessageAt} ${receiveLsn}`, agoMs: receiver.heardAgoMs ?? 0 }
        : null,
      // While `primary_conninfo` is set, a walreceiver may start and confirm commits at any moment.
      receiver: receiver !== null || (observation.settings.get("primary_conninfo") ?? "") !== "",
      streaming,
      pid: streaming ? receiver.pid : null,
      receiveLsn,
      replayLsn,
      doneLsn: replayLsn,
      timeline: streaming ? receiver.receivedTli : observation.timeline,
      isReplayBlocked,
      sessions,
      unanswered: null,
    };
    if (pausedFor) facts.pausedFor = pausedFor;
    return await this.#viewOf(postmaster, facts);
  }

  /**
   * Builds the view of a standby that responds to no query (R37). Replay is known only to the segment. That is enough,
   * because a promotion replays the rest.
   */
  async observeFromOutside(
    postmaster: number,
    outside: OutsideView,
    { hasUpstream, unanswered }: { hasUpstream: boolean; unanswered: string },
  ): Promise<StandbyServer> {
    const { receiver, replaying, isReplayBlocked, timeline } = outside;
    const flushLsn = receiver?.flushLsn ?? null;
    return await this.#viewOf(postmaster, {
      activity: flushLsn === null ? null : { messageId: `${flushLsn}`, agoMs: 0 },
      receiver: receiver !== null || hasUpstream,
      streaming: flushLsn !== null,
      pid: receiver && flushLsn !== null ? receiver.pid : null,
      receiveLsn: flushLsn ?? 0,
      replayLsn: Math.max(this.#replayLsn ?? 0, replaying?.startLsn ?? 0),
      doneLsn: estimateDoneLsn(outside),
      timeline: await this.ctx.pg.wal.timelineAt(flushLsn ?? 0) ?? timeline,
      isReplayBlocked,
      sessions: 0,
      unanswered,
    });
  }

  /** Completes the facts with the end of WAL and the state of the upstream. */
  async #viewOf(
    postmaster: number,
    { activity, pid, receiveLsn, doneLsn, ...facts }: StandbyFacts,
  ): Promise<StandbyServer> {
    const { saved, state, pg, ports, deadlines, nowMs } = this.ctx;
    const promoting = this.viewDuringPromotion(postmaster);
    if (promoting) return promoting;

    const { upstream } = this;
    const { streaming, replayLsn } = facts;
    this.#isScanningWal = false;
    // A working stream gives the end of WAL and shows that the upstream listens. Without one, both must be checked.
    const [end, port] = await Promise.all([
      streaming ? null : this.readWalEnd(postmaster, this.#replayLsn),
      streaming || !saved.upstream ? "listening" as const : this.#probePort(saved.upstream.id),
    ]);

    // A promotion that began during the search may have put its timeline into the result.
    const promotingNow = this.viewDuringPromotion(postmaster);
    if (promotingNow) return promotingNow;

    const endLsn = end?.lsn ?? Math.max(receiveLsn, replayLsn);
    const isEndReliable = streaming || end !== null;
    const replayDone = isEndReliable && doneLsn >= endLsn;

    // The order of these three `record` calls matters: see `UpstreamWatch`.
    if (!streaming && !replayDone) upstream.recordReplaying(nowMs);
    upstream.recordActivity(activity, nowMs);
    const upstreamReport = saved.upstream ? ports.reportOf(saved.upstream.id) : null;
    const upstreamLsn = upstreamReport?.position?.lsn ?? 0;
    const waits = upstream.recordStream({ pid, endLsn, upstreamLsn }, deadlines, nowMs);

    // Prefer the timeline in the WAL files. PostgreSQL may report an older one, hiding a manual promotion (R33).
    const timeline = end?.timeline ?? facts.timeline;
    const grant = saved.upstream ? grantOf(state, saved.upstream.epoch) : null;
    // Detect a standby that has the history file of its primary's timeline, but has not switched to that timeline.
    const isOnOlderTimeline = grant !== null && timeline < grant.timeline;
    const ignoresHistory = !streaming && isOnOlderTimeline && await pg.wal.history(grant.timeline) !== null;

    const server: Draft<StandbyServer> = {
      ...facts,
      kind: "standby",
      endLsn,
      isEndKnown: end !== null,
      replayDone,
      timeline,
      silentMs: nowMs - upstream.messageAtMs,
      refused: saved.upstream !== null && upstream.recordPort(port),
      ...waits,
    };
    // Bytes were received beyond the last complete record. PostgreSQL never requests them again.
    if (end && receiveLsn > end.lsn) server.hasInvalidWal = true;
    if (ignoresHistory) server.ignoresHistory = true;
    return server;
  }

  async #probePort(id: MemberId): Promise<PortState["kind"]> {
    const { state, clock, machine } = this.ctx;
    const member = state.members.get(id);
    return member ? await this.upstream.probePort(clock, (signal) => machine.probePort(member, signal)) : "unknown";
  }

  /** Continues the search for the end of WAL in the files. Returns null until it is found (R37). */
  async readWalEnd(postmaster: number, replayLsn: Lsn | null): Promise<WalEnd | null> {
    const { saved, pg } = this.ctx;
    // The search starts over whenever `run` changes: after a restart, a clone, or a rewind of the stopped server.
    const rewound = postmaster === NO_POSTMASTER ? saved.rewound : 0;
    const run = `${postmaster} ${saved.incarnation} ${rewound}`;
    // A search that throws must not keep the loop running without a pause.
    this.#isScanningWal = false;
    const end = await nullIfMissing(pg.wal.findWalEnd({ run, replayLsn }));
    this.#isScanningWal = end === "reading";
    return end === "reading" ? null : end;
  }

  /** Records that this observation has not continued the search, so that the next one is not due at once. */
  pauseSearch(): void {
    this.#isScanningWal = false;
  }

  /**
   * The frozen view of a standby that this agent is promoting; null for any other. The new timeline is in the files
   * before recovery ends. That must not look like a promotion without a grant.
   */
  viewDuringPromotion(postmaster: number): StandbyServer | null {
    const promoting = this.#promoting;
    return promoting?.pid === postmaster && promoting.epoch === newestEpoch(this.ctx.state) ? promoting.view : null;
  }

  /** Freezes the view of the standby until its promotion or the epoch ends (R19). */
  async beginPromotion(server: StandbyServer): Promise<void> {
    const { pg } = this.ctx;
    const { epoch } = this.ctx.saved;
    // A promotion resumes paused replay, so the frozen view omits `pausedFor`.
    const { pausedFor: _, ...view } = server;
    const postmaster = await pg.processes.postmaster();
    this.#promoting = { pid: postmaster?.pid ?? NO_POSTMASTER, epoch, view };
  }

  /** Whether this agent has already asked the running server to promote. */
  async isPromoting(): Promise<boolean> {
    const postmaster = await this.ctx.pg.processes.postmaster();
    return postmaster !== null && this.viewDuringPromotion(postmaster.pid) !== null;
  }

  /**
   * Wakes the startup process. When the old timeline's stream ends, it sleeps for up to `wal_retrieve_retry_interval`
   * before it requests the new one. That would delay the new primary, which needs its standbys to accept clients.
   */
  wakeStartupProcess(): void {
    if (this.#sleepingStartupPid !== null) this.ctx.pg.processes.signal(this.#sleepingStartupPid, "SIGHUP");
    this.#sleepingStartupPid = null;
  }

  /** Forgets the replay of a stopped server. */
  forget(): void {
    this.#sleepingStartupPid = null;
    this.#replayLsn = null;
    this.#promoting = null;
    this.#isScanningWal = false;
  }
}

/** Estimates {@linkcode StandbyFacts.doneLsn} from the title of the startup process. */
function estimateDoneLsn({ isReplayBlocked, replaying }: OutsideView): Lsn {
  // Replay waits for conflicting sessions, so it is not done, wherever the WAL ends.
  if (isReplayBlocked) return 0;
  // No segment is being replayed, so replay counts as done, wherever the WAL ends.
  if (replaying === null) return Infinity;
  return replaying.endLsn;
}
