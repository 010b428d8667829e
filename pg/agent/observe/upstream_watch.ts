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

/**
 * The signs of life of a standby's upstream.
 *
 * Each observation must call `recordReplaying()` (if it applies), `recordActivity()` and `recordStream()` in that
 * order. The first needs the time of the previous observation, which the second overwrites, and the third uses both
 * results.
 */
export class UpstreamWatch {
  #messageAtMs: number;
  /** Identifies the last message, so that a new one can be recognized. */
  #messageId = "";
  /** The time of the previous observation. */
  #checkedAtMs = -Infinity;
  /** The start of the wait for WAL, advanced by the time spent on replay. */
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
      const earliestAtMs = Math.max(this.#messageAtMs, this.#checkedAtMs);
      const reportedAtMs = nowMs - activity.agoMs;
      this.#messageAtMs = Math.min(nowMs, Math.max(earliestAtMs, reportedAtMs));
    }
    this.#checkedAtMs = nowMs;
  }

  /**
   * Leaves the time since the last observation out of `unreachedMs`: the standby had local WAL to replay, and so did
   * not ask for a stream. The silence before that still counts.
   */
  recordReplaying(nowMs: number): void {
    const alreadyWaitedMs = Math.max(0, this.#checkedAtMs - this.#unreachedSinceMs);
    this.#unreachedSinceMs = nowMs - alreadyWaitedMs;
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
    const connectionAgeMs = this.#connection.unchangedMs(pid, nowMs);
    const blockedMs = Math.min(waitedMs, silentMs, connectionAgeMs);

    // Not connected: the whole wait counts, and there is no stream to reconnect.
    if (pid === null) return { unreachedMs: waitedMs, blockedMs: 0 };

    // If the wait began without a connection, this one is its first.
    this.#progress.pid ??= pid;
    const hasReconnected = pid !== this.#progress.pid;
    if (hasReconnected) {
      // A new connection first receives the current segment from its start, which does not advance the end of WAL. So
      // the wait counts only if messages have stopped as well.
      const isSilent = silentMs >= staleMs;
      return { unreachedMs: isSilent ? waitedMs : 0, blockedMs };
    }

    // Still on the first connection: this standby's own disk may be the cause, so the primary is not blamed yet. The
    // wait is capped at the time when a reconnection is due, so that a walreceiver that is slow to exit adds nothing.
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
   * Probes the port, and returns "unknown" after a short timeout so as not to delay a failover. A name lookup cannot be
   * aborted, and may hold a thread for seconds. So no new probe starts until the previous one has ended.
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
