import { type Clock, type Lsn, nullIfMissing, type PortState, withDeadline, withTimeout } from "../../../base/mod.ts";
import {
  type Epoch,
  type FailoverDeadlines,
  grantOf,
  type MemberId,
  newestEpoch,
  streamTimeoutMs,
} from "../../cluster/mod.ts";
import type { OutsideView, ServerObservation } from "../../instance/mod.ts";
import type { StandbyServer, WalEnd } from "../../policy/mod.ts";
import { BRIEFLY, type Context, Stopwatch } from "../core/context.ts";

/** How long to wait for a refusal. A timeout proves nothing. */
const REFUSAL_TIMEOUT_MS = 50;

/** What is seen of a standby, with a query or without. */
interface StandbySigns extends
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

/** An observation of the walreceiver's activity. */
interface UpstreamActivity {
  /** A value that changes with every message. */
  readonly messageId: string;
  /** How long ago the last message came, by the server's clock, which may jump. */
  readonly agoMs: number;
}

interface StreamSample {
  pid: number | null;
  readonly endLsn: Lsn;
  /** The end of the upstream's WAL, by its last report; 0 if unknown. */
  readonly upstreamLsn: Lsn;
}

/** Observes a standby's replay and its upstream (R7, R13). */
export class Standby {
  readonly upstream: UpstreamWatch;
  /** Whether the search for the end of WAL has more to read. */
  isReading = false;
  /** The startup process, if it waited for WAL. */
  #waitingPid: number | null = null;
  /** The last replay position that a query returned. */
  #replayLsn: Lsn | null = null;
  /** The postmaster that this agent has asked to promote, in which epoch, and the standby that it was then. */
  #promoting: { readonly pid: number; readonly epoch: Epoch; readonly view: StandbyServer } | null = null;

  constructor(private readonly ctx: Context) {
    this.upstream = new UpstreamWatch(ctx.nowMs);
  }

  /** Builds the view of a standby from its answer. */
  async observe(postmaster: number, seen: ServerObservation): Promise<StandbyServer> {
    const { receiver, isReplayBlocked, sessions } = seen;
    const receiveLsn = seen.receiveLsn ?? 0;
    const replayLsn = seen.replayLsn ?? 0;
    // A walreceiver says so too for the moment before its upstream answers that the WAL is gone.
    const { ports, saved: { upstream } } = this.ctx;
    const oldestLsn = upstream && ports.reportOf(upstream.id)?.oldestLsn;
    const streaming = receiver?.status === "streaming" && Math.max(receiveLsn, replayLsn) >= (oldestLsn ?? 0);
    // If this query fails, the next observation asks again.
    const pausedFor = seen.replayPaused && await this.ctx.pg.status.settingsBelowPrimary(BRIEFLY).catch(() => null);
    this.#waitingPid = seen.startupWaits ? seen.startupPid : null;
    this.#replayLsn = seen.replayLsn;
    return await this.#viewOf(postmaster, {
      ...pausedFor && { pausedFor },
      activity: receiver?.lastMessageAt
        ? { messageId: `${receiver.lastMessageAt} ${receiveLsn}`, agoMs: receiver.heardAgoMs ?? 0 }
        : null,
      receiver: receiver !== null || (seen.settings.get("primary_conninfo") ?? "") !== "",
      streaming,
      pid: streaming ? receiver.pid : null,
      receiveLsn,
      replayLsn,
      doneLsn: replayLsn,
      timeline: streaming ? receiver.receivedTli : seen.timeline,
      isReplayBlocked,
      sessions,
      unanswered: null,
    });
  }

  /**
   * Builds the view of a standby that answers no query (R37). Replay is known only to the segment. That is enough,
   * because a promotion replays the rest.
   */
  async observeFromOutside(
    postmaster: number,
    { receiver, replaying, isReplayBlocked, timeline }: OutsideView,
    hasUpstream: boolean,
    unanswered: string,
  ): Promise<StandbyServer> {
    const flushLsn = receiver?.flushLsn ?? null;
    return await this.#viewOf(postmaster, {
      activity: flushLsn === null ? null : { messageId: `${flushLsn}`, agoMs: 0 },
      receiver: receiver !== null || hasUpstream,
      streaming: flushLsn !== null,
      pid: receiver && flushLsn !== null ? receiver.pid : null,
      receiveLsn: flushLsn ?? 0,
      replayLsn: Math.max(this.#replayLsn ?? 0, replaying?.startLsn ?? 0),
      doneLsn: isReplayBlocked ? 0 : replaying?.endLsn ?? Infinity,
      timeline: await this.ctx.pg.wal.timelineAt(flushLsn ?? 0) ?? timeline,
      isReplayBlocked,
      sessions: 0,
      unanswered,
    });
  }

  async #viewOf(
    postmaster: number,
    { activity, pid, receiveLsn, doneLsn, ...signs }: StandbySigns,
  ): Promise<StandbyServer> {
    const { saved, state, pg, ports, deadlines, nowMs } = this.ctx;
    const promoting = this.viewDuringPromotion(postmaster);
    if (promoting) return promoting;
    const { upstream } = this;
    const { streaming, replayLsn } = signs;
    this.isReading = false;
    const [end, port] = await Promise.all([
      streaming ? null : this.readWalEnd(postmaster, this.#replayLsn),
      streaming || !saved.upstream ? "listening" as const : this.#probePort(saved.upstream.id),
    ]);
    // A promotion that began during the search may have put its timeline into the result.
    const meanwhile = this.viewDuringPromotion(postmaster);
    if (meanwhile) return meanwhile;
    const endLsn = end?.lsn ?? Math.max(receiveLsn, replayLsn);
    const replayDone = (streaming || end !== null) && doneLsn >= endLsn;
    if (!streaming && !replayDone) upstream.recordReplaying(nowMs);
    upstream.recordActivity(activity, nowMs);
    const upstreamLsn = ports.reportOf(saved.upstream?.id ?? 0)?.position?.lsn ?? 0;
    const waits = upstream.recordStream({ pid, endLsn, upstreamLsn }, deadlines, nowMs);
    // A standby may report an outdated timeline, which would hide an ungranted promotion (R33).
    const timeline = end?.timeline ?? signs.timeline;
    const wanted = grantOf(state, saved.upstream?.epoch ?? 0)?.timeline ?? 0;
    const ignoresHistory = !streaming && timeline < wanted && await pg.wal.history(wanted) !== null;
    return {
      ...signs,
      kind: "standby",
      endLsn,
      isEndKnown: end !== null,
      ...end && receiveLsn > end.lsn && { hasInvalidWal: true },
      replayDone,
      timeline,
      ...ignoresHistory && { ignoresHistory },
      silentMs: nowMs - upstream.messageAtMs,
      refused: saved.upstream !== null && upstream.recordPort(port),
      ...waits,
    };
  }

  async #probePort(id: MemberId): Promise<PortState["kind"]> {
    const { state, clock, machine } = this.ctx;
    const member = state.members.get(id);
    return member ? await this.upstream.probePort(clock, (signal) => machine.probePort(member, signal)) : "unknown";
  }

  /** Goes on with the search for the end of WAL in the files; null until it has got there (R37). */
  async readWalEnd(postmaster: number, replayLsn: Lsn | null): Promise<WalEnd | null> {
    const { saved, pg } = this.ctx;
    const run = `${postmaster} ${saved.incarnation} ${postmaster ? 0 : saved.rewound}`;
    const end = await nullIfMissing(pg.wal.findWalEnd({ run, replayLsn }));
    this.isReading = end === "reading";
    return end === "reading" ? null : end;
  }

  /** The new timeline is in the files before recovery ends. That must not look like a promotion without a grant. */
  viewDuringPromotion(postmaster: number): StandbyServer | null {
    const promoting = this.#promoting;
    return promoting?.pid === postmaster && promoting.epoch === newestEpoch(this.ctx.state) ? promoting.view : null;
  }

  /** From now on the standby counts as it was before, however long its promotion takes, until the epoch ends. */
  async beginPromotion(server: StandbyServer): Promise<void> {
    const { pg, saved: { epoch } } = this.ctx;
    // A promotion ends a pause.
    const { pausedFor: _, ...view } = server;
    this.#promoting = { pid: (await pg.processes.postmaster())?.pid ?? 0, epoch, view };
  }

  async isPromoting(): Promise<boolean> {
    return this.viewDuringPromotion((await this.ctx.pg.processes.postmaster())?.pid ?? -1) !== null;
  }

  /** Resumes a replay that was paused by hand, which blocks any change of upstream (R12, T37). */
  async resumeReplay(): Promise<void> {
    const { pg, log } = this.ctx;
    log("info", "Resuming the replay that somebody has paused");
    await pg.query("select pg_catalog.pg_wal_replay_resume()", [], BRIEFLY);
  }

  /**
   * When the old timeline's stream ends, the startup process sleeps for up to `wal_retrieve_retry_interval` before it
   * asks for the new one, and the barrier waits as long. A signal ends that sleep.
   */
  hurry(): void {
    if (this.#waitingPid !== null) this.ctx.pg.processes.signal(this.#waitingPid, "SIGHUP");
    this.#waitingPid = null;
  }

  /**
   * An idle primary without its agent sends nothing for seconds. If its postmaster answers, that counts as a message on
   * the stream, so that a dead agent is not taken for a dead primary (R7).
   */
  async pingUnattended(overdueMs: number): Promise<void> {
    const ctx = this.ctx;
    const { server, saved: { upstream }, nowMs: sentAtMs } = ctx;
    const member = ctx.state.members.get(upstream?.id ?? 0);
    if (server?.kind !== "standby" || !server.streaming) return;
    if (!member || ctx.ports.silentMsOf(member.id) < overdueMs) return;
    try {
      await withDeadline(
        ctx.clock,
        ctx.options.electionTimeoutMs,
        ctx.scope.signal,
        (signal) => ctx.machine.ping(member, signal),
      );
    } catch {
      return;
    }
    if (ctx.saved.upstream !== upstream) return;
    this.upstream.messageAtMs = Math.max(this.upstream.messageAtMs, sentAtMs);
    ctx.waker.wake();
  }

  /** Forgets the replay of a stopped server. */
  forget(): void {
    this.#waitingPid =
      this.#replayLsn =
      this.#promoting =
        null;
    this.isReading = false;
  }
}

/** The signs of life of a standby's upstream. */
export class UpstreamWatch {
  messageAtMs: number;
  #messageId = "";
  #checkedAtMs = -Infinity;
  /** The start of the wait for WAL, moved on by the time spent on replay. */
  #unreachedSinceMs: number;
  /** The most WAL received so far, and the walreceiver with which the wait for more began. */
  #progress: Pick<StreamSample, "pid" | "endLsn"> = { pid: null, endLsn: 0 };
  readonly #connection = new Stopwatch();
  /** Whether its port has refused a connection, with no sign of life since. */
  #isRefusing = false;
  #isProbing = false;

  constructor(nowMs: number) {
    this.messageAtMs = this.#unreachedSinceMs = nowMs;
  }

  /** Restarts the measurement of silence for a new upstream. */
  restart(nowMs: number): void {
    this.messageAtMs = this.#unreachedSinceMs = nowMs;
    this.#progress = { pid: null, endLsn: 0 };
    this.#isRefusing = false;
  }

  /** PostgreSQL's clock may jump, so the time of a message is clamped to the interval since the last observation. */
  recordActivity(sign: UpstreamActivity | null, nowMs: number): void {
    if (sign && sign.messageId !== this.#messageId) {
      this.#messageId = sign.messageId;
      this.messageAtMs = Math.min(nowMs, Math.max(this.messageAtMs, this.#checkedAtMs, nowMs - sign.agoMs));
    }
    this.#checkedAtMs = nowMs;
  }

  /**
   * Leaves the time since the last observation out of `unreachedMs`: the standby had local WAL to replay, and so did
   * not ask for a stream. The silence before that still counts.
   */
  recordReplaying(nowMs: number): void {
    this.#unreachedSinceMs = nowMs - Math.max(0, this.#checkedAtMs - this.#unreachedSinceMs);
  }

  /**
   * Measures the wait for WAL across reconnections (R40). Only new WAL ends it, or a stream from an upstream that has
   * nothing to send. A connection does not, because a path that drops large packets accepts every login.
   */
  recordStream(
    { pid, endLsn, upstreamLsn }: StreamSample,
    { failoverMs, staleMs }: FailoverDeadlines,
    nowMs: number,
  ): Pick<StandbyServer, "unreachedMs" | "blockedMs"> {
    if (endLsn > this.#progress.endLsn || pid !== null && upstreamLsn <= endLsn) {
      this.#progress = { pid, endLsn };
      this.#unreachedSinceMs = nowMs;
    }
    const waitedMs = nowMs - this.#unreachedSinceMs;
    const silentMs = nowMs - this.messageAtMs;
    const blockedMs = Math.min(waitedMs, silentMs, this.#connection.unchangedMs(pid, nowMs));
    if (pid === null) return { unreachedMs: waitedMs, blockedMs: 0 };

    this.#progress.pid ??= pid;
    // A new connection first receives the start of the current segment again, which is no failure.
    if (pid !== this.#progress.pid) return { unreachedMs: silentMs >= staleMs ? waitedMs : 0, blockedMs };

    // Until it has reconnected, this standby's own disk may be the cause. A late exit of its walreceiver does not count.
    this.#unreachedSinceMs = Math.max(this.#unreachedSinceMs, nowMs - streamTimeoutMs(failoverMs));
    return { unreachedMs: 0, blockedMs };
  }

  /**
   * Returns whether the port counts as refusing. Silence does not undo a refusal: a killed container refuses
   * connections only for a moment, until the engine removes its name and address.
   */
  recordPort(port: PortState["kind"]): boolean {
    if (port !== "unknown") this.#isRefusing = port === "refused";
    return this.#isRefusing;
  }

  /**
   * Probes the port without delaying a failover. No signal ends a name lookup, and a lost DNS query takes seconds. Each
   * lookup holds a thread, so only one probe runs at a time.
   */
  async probePort(clock: Clock, probe: (signal: AbortSignal) => Promise<PortState>): Promise<PortState["kind"]> {
    if (this.#isProbing) return "unknown";
    this.#isProbing = true;
    const ending = new AbortController();
    const probing = probe(ending.signal).finally(() => this.#isProbing = false);
    const result = await withTimeout(probing, { clock, timeoutMs: REFUSAL_TIMEOUT_MS });
    ending.abort();
    return result?.value.kind ?? "unknown";
  }
}
