/**
 * Builds the view of a primary from a query, the progress of its standbys and the write probe. Only the probe and the
 * system check decide that a primary has failed: a query may merely be waiting for a lock (R9).
 *
 * @module
 */
import type { ServerObservation } from "../../instance/mod.ts";
import type { PrimaryServer } from "../../policy/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import type { Context } from "../core/context.ts";
import type { LivenessProbe } from "./liveness_probe.ts";
import { StandbyProgress } from "./standby_progress.ts";

/** Observes a server that is not in recovery. */
export class PrimaryObserver {
  readonly #standbyProgress: StandbyProgress;

  constructor(
    private readonly ctx: Context,
    private readonly files: ServerFiles,
    private readonly probe: LivenessProbe,
  ) {
    this.#standbyProgress = new StandbyProgress(ctx);
  }

  /** Builds the view from the result of a query. */
  observe(observation: ServerObservation): PrimaryServer {
    const { standbys, absent } = this.#standbyProgress.record(observation);
    const server: PrimaryServer = {
      kind: "primary",
      flushLsn: observation.flushLsn ?? 0,
      timeline: observation.timeline,
      sessions: observation.sessions,
      standbys,
      absent,
      syncWaiters: observation.syncWaiters,
      ...this.probe.writes.confirm(standbys),
      unanswered: null,
      failing: this.probe.failing,
      isStalled: this.probe.writes.isStalled,
    };
    return this.probe.writes.lacksIds ? { ...server, lacksIds: true } : server;
  }

  /**
   * Repeats the last view of a primary whose query failed. It counts as alive until its write probe, a periodic test
   * commit, fails too (R9).
   *
   * @param unanswered The error message of the query.
   */
  async observeUnresponsive(unanswered: string): Promise<PrimaryServer> {
    const { server, pg } = this.ctx;
    // Without an earlier view, as just after a promotion, only the timeline is known. An LSN of 0 confirms nothing.
    const last = server?.kind === "primary" ? server : {
      flushLsn: 0,
      timeline: await pg.wal.newestTimeline(),
      sessions: 0,
      standbys: [],
      absent: [],
      syncWaiters: 0,
      confirmedLsn: 0,
      probeLsn: 0,
    };
    // Closing the server to clients has terminated their sessions, so the last count no longer applies.
    const sessions = this.files.rendered.hba === "closed" ? 0 : last.sessions;
    const { failing } = this.probe;
    const { isStalled } = this.probe.writes;
    return { ...last, kind: "primary", sessions, unanswered, failing, isStalled };
  }

  /** Discards the measurements of a server that has stopped. */
  forget(): void {
    this.#standbyProgress.forget();
  }
}
