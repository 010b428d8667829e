/**
 * Measures whether a standby's upstream is alive, and whether its WAL arrives. The leader uses this evidence to tell a
 * dead primary from a dead agent (R7), and to replace a primary that its standbys cannot reach (R40).
 *
 * @module
 */
import { type Clock, type Lsn, type PortState, withTimeout } from "../../../base/mod.ts";
import { type FailoverDeadlines, streamTimeoutMs } from "../../cluster/mod.ts";
import type { StandbyServer } from "../../policy/mod.ts";
import { Stopwatch } from "../core/timing.ts";

/** How long to wait for a refusal. A timeout proves nothing. */
const REFUSAL_TIMEOUT_MS = 50;

/** An observation of the walreceiver's activity. */
export interface UpstreamActivity {
  /** A value that changes with every message. */
  readonly messageId: string;
  /** How long ago the last message came, by the server's clock, which may jump. */
  readonly agoMs: number;
}

/** The state of the WAL stream at one observation. */
interface StreamSample {
  /** The walreceiver's PID; null unless it is streaming. */
  pid: number | null;
  readonly endLsn: Lsn;
  /** The end of the upstream's WAL, by its last report; 0 if unknown. */
  readonly upstreamLsn: Lsn;
}

/** The signs of life of a standby's upstream. */
export class UpstreamWatch {
  #messageAtMs: number;
  /** Identifies the last message, so that a new one can be recognized. */
  #messageId = "";
  /** The time of the previous observation. */
  #checkedAtMs = -Infinity;
  /** The start of the wait for WAL, moved on by the time spent on replay. */
  #unreachedSinceMs: number;
  /** The most WAL received so far, and the walreceiver with which the wait for more began. */
  #progress: Pick<StreamSample, "pid" | "endLsn"> = { pid: null, endLsn: 0 };
  /** The age of the current walreceiver process. */
  readonly #connection = new Stopwatch();
  /** Whether its port has refused a connection, with no sign of life since. */
  #isRefusing = false;
  #isProbing = false;

  constructor(nowMs: number) {
    this.#messageAtMs = nowMs;
    this.#unreachedSinceMs = nowMs;
  }

  /** When the upstream last showed that it is alive. */
  get messageAtMs(): number {
    return this.#messageAtMs;
  }

  /** Counts a successful ping of the upstream's postmaster as a message. */
  recordPing(sentAtMs: number): void {
    this.#messageAtMs = Math.max(this.#messageAtMs, sentAtMs);
  }

  /** Restarts the measurement of silence for a new upstream. */
  restart(nowMs: number): void {
    this.#messageAtMs = nowMs;
    this.#unreachedSinceMs = nowMs;
    this.#progress = { pid: null, endLsn: 0 };
    this.#isRefusing = false;
  }

  /**
   * Records the walreceiver's last message. PostgreSQL's clock may jump, so the time of a message is clamped to the
   * interval since the last observation.
   */
  recordActivity(activity: UpstreamActivity | null, nowMs: number): void {
    if (activity && activity.messageId !== this.#messageId) {
      this.#messageId = activity.messageId;
      this.#messageAtMs = Math.min(nowMs, Math.max(this.#messageAtMs, this.#checkedAtMs, nowMs - activity.agoMs));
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
   *
   * `blockedMs` makes this standby reconnect. `unreachedMs` is evidence against the primary, so it stays 0 until the
   * connection on which the wait began has ended.
   */
  recordStream(
    { pid, endLsn, upstreamLsn }: StreamSample,
    { failoverMs, staleMs }: FailoverDeadlines,
    nowMs: number,
  ): Pick<StandbyServer, "unreachedMs" | "blockedMs"> {
    const isCaughtUp = pid !== null && upstreamLsn <= endLsn;
    if (endLsn > this.#progress.endLsn || isCaughtUp) {
      this.#progress = { pid, endLsn };
      this.#unreachedSinceMs = nowMs;
    }

    const waitedMs = nowMs - this.#unreachedSinceMs;
    const silentMs = nowMs - this.#messageAtMs;
    const blockedMs = Math.min(waitedMs, silentMs, this.#connection.unchangedMs(pid, nowMs));
    if (pid === null) return { unreachedMs: waitedMs, blockedMs: 0 };

    this.#progress.pid ??= pid;
    // A new connection first receives the start of the current segment again, which is no failure.
    if (pid !== this.#progress.pid) return { unreachedMs: silentMs >= staleMs ? waitedMs : 0, blockedMs };

    // Until it has reconnected, this standby's own disk may be the cause. A late exit of its walreceiver does not
    // count.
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
    const abort = new AbortController();
    const probing = probe(abort.signal).finally(() => {
      this.#isProbing = false;
    });
    const result = await withTimeout(probing, { clock, timeoutMs: REFUSAL_TIMEOUT_MS });
    abort.abort();
    return result?.value.kind ?? "unknown";
  }
}
