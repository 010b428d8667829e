/**
 * Fetches WAL segments that a standby cannot get by streaming: from the archive if its upstream has removed them (R41),
 * or from another node's agent in a catch-up during a failover (R16).
 *
 * @module
 */
import { formatLsn, type Lsn, Scope, withTimeout } from "../../../base/mod.ts";
import { type CatchUp, type ClusterState, type Epoch, newestEpoch } from "../../cluster/mod.ts";
import type { WalFile } from "../../instance/mod.ts";
import type { StepOf, WalFetchView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { RejoinTracker } from "./rejoin_state.ts";
import type { ServerControl } from "./server.ts";

/** A standby is cloned when reads from the archive have made no progress for this long (R41). */
const MAX_STALLED_FETCH_MS = 30_000;
/** After a repeated read, PostgreSQL gets time to ask its upstream for the rest. */
const REPEATED_FETCH_PAUSE_MS = 500;

/** Writes fetched segments to `pg_wal`, where recovery finds them. */
export class WalFetcher {
  constructor(
    private readonly ctx: Context,
    private readonly server: ServerControl,
    private readonly rejoin: RejoinTracker,
  ) {}

  view(): WalFetchView {
    const { ports, saved, state: { phase } } = this.ctx;
    const { activity, archiveFailed, caughtUp } = this.rejoin.state;
    return {
      mayFetchWal: ports.hasArchive() && archiveFailed !== saved.epoch,
      fetchedFromLsn: activity.kind === "fetching" ? activity.lastLsn : 0,
      // Catch-ups are compared by identity, so that the progress of an earlier one does not count.
      caughtUpLsn: phase.kind === "sealing" && caughtUp?.catchUp === phase.catchUp ? caughtUp.lsn : 0,
    };
  }

  /**
   * Copies the next segments from the archive (R41). It is a step of the agent's loop, so no WAL arrives after a seal
   * (R12). The upstream has removed these segments, so no walreceiver writes to them.
   */
  async fetchWal({ epoch, fromLsn, toLsn }: StepOf<"fetch_wal">): Promise<void> {
    const { pg, ports, log, store } = this.ctx;
    const { upstream } = this.ctx.saved;
    const startMs = this.ctx.nowMs;
    const { activity } = this.rejoin.state;
    const last = activity.kind === "fetching" ? activity : null;
    if (!last) {
      log("info", "archive_fetch_started", "Fetching WAL from the archive because the upstream server has removed it");
    }
    // The end is used only to show progress, so the requested range will do if the upstream has not reported.
    const upstreamPosition = upstream && ports.reportOf(upstream.id)?.position;
    const endLsn = upstreamPosition ? Math.max(toLsn, upstreamPosition.lsn) : toLsn;
    const isRepeated = last?.lastLsn === fromLsn;
    // An archive that has made no progress for too long is treated like one that lacks the WAL.
    const hasStalled = last !== null && last.stalledMs >= MAX_STALLED_FETCH_MS;

    let files: WalFile[] = [];
    try {
      if (!hasStalled) files = await this.#readArchive(epoch, fromLsn, toLsn);
    } finally {
      // Only the time of the read counts, because no other source would help a slow replay.
      const tookMs = this.ctx.nowMs - startMs;
      this.rejoin.apply({ kind: "wal_fetched", fromLsn, endLsn, hasFailed: files.length === 0, tookMs });
    }

    if (files.length === 0) {
      this.rejoin.apply({ kind: "archive_failed", epoch: store.saved.epoch });
      log("warning", "archive_fetch_failed", "Could not fetch required WAL from the archive, cloning instead", {
        lsn: formatLsn(fromLsn),
      });
      return;
    }
    for (const file of files) await pg.wal.putWalFile(file);
    if (isRepeated) await this.ctx.waker.sleep(REPEATED_FETCH_PAUSE_MS);
  }

  /**
   * Copies the next segment from a sealed member's agent. Its PostgreSQL may be stopped, or admit no login (R16, R37).
   */
  async catchUp({ epoch, catchUp, fromLsn }: StepOf<"catch_up">): Promise<void> {
    const { pg, ports, store, log } = this.ctx;
    const { segments, timeline, history, endLsn } = await this.#awaitWal(
      epoch,
      fromLsn,
      ports.readMemberWal(catchUp, fromLsn),
    );
    await store.update({ epoch: catchUp.epoch, isStandby: true });

    // Install the history file only together with WAL of its timeline. Otherwise a promotion before the fork would name
    // that timeline as its parent.
    if (await pg.wal.history(timeline) === null) {
      // The running server may be recovering towards the timeline of a failed promotion. A restart makes it choose the
      // newest timeline again.
      await this.server.stop("fast", `Recovery must continue on timeline ${timeline}`);
      // Recovery tries timeline numbers in sequence and stops at a gap, so the skipped ones need files too (R17).
      if (timeline > await pg.wal.newestTimeline()) await pg.wal.createFillerHistory(timeline);
      await pg.wal.putWalFile(history);
    }

    for (const segment of segments) await pg.wal.putWalFile(segment);
    // Discard any observation that began before the last file was written. It would seal with too low a position.
    this.ctx.dataChanged();
    this.rejoin.apply({ kind: "caught_up", catchUp, lsn: endLsn });
    log("info", "wal_fetched", `Fetched WAL from ${this.ctx.nameOf(catchUp.source.id)}`, {
      end_lsn: formatLsn(endLsn),
      target_lsn: formatLsn(catchUp.lsn),
    });
  }

  /** Copies the archived segment that contains `lsn`, for a rewind. Returns false if it can't. */
  async restoreSegment(epoch: Epoch, lsn: Lsn): Promise<boolean> {
    const { pg, ports, warn } = this.ctx;
    if (!ports.hasArchive()) return false;
    try {
      const [file] = await this.#readArchive(epoch, lsn, lsn + 1);
      if (file) await pg.wal.putWalFile(file);
      return file !== undefined;
    } catch (error) {
      // The rewind treats an unreadable segment like a missing one, whatever the cause.
      warn(error);
      return false;
    }
  }

  #readArchive(epoch: Epoch, fromLsn: Lsn, toLsn: Lsn): Promise<WalFile[]> {
    return this.#awaitWal(epoch, fromLsn, this.ctx.ports.readArchivedWal(epoch, fromLsn, toLsn));
  }

  /**
   * Waits for a read, and throws on a timeout. It also throws as soon as the epoch or the catch-up changes, because a
   * failover must not wait for the archive or a lost node. The read is not cancelled, but its result is dropped.
   */
  async #awaitWal<T>(epoch: Epoch, fromLsn: Lsn, reading: Promise<T>): Promise<T> {
    const { ports, clock, scope, deadlines } = this.ctx;
    await using waiting = new Scope(scope.signal);
    const catchUpOf = ({ phase }: ClusterState): CatchUp | null => phase.kind === "sealing" ? phase.catchUp : null;
    const catchUp = catchUpOf(ports.state());
    waiting.defer(ports.onChange(() => {
      const state = ports.state();
      const isObsolete = newestEpoch(state) !== epoch || catchUpOf(state) !== catchUp;
      if (isObsolete) waiting.abort();
    }));
    const read = await withTimeout(reading, { clock, timeoutMs: deadlines.walFetchMs, signal: waiting.signal });
    if (read) return read.value;
    throw new Error(`Timed out waiting for WAL at ${formatLsn(fromLsn)}`);
  }
}
