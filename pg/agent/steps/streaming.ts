/**
 * The steps that connect a standby to its upstream, and disconnect it.
 *
 * Their order keeps one invariant across crashes: if the durable state names no upstream, PostgreSQL receives no WAL. A
 * failover relies on that when it takes the standby's position as final (R12). So an upstream is saved before it is
 * configured, and cleared after the walreceiver has exited.
 *
 * @module
 */
import { applicationName, slotName, UNCOUNTED } from "../../cluster/mod.ts";
import type { UpstreamMember } from "../../policy/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { ServerParts } from "./parts.ts";

/** How long the walreceiver may take to exit. */
const CUT_TIMEOUT_MS = 5000;
/** The poll intervals for a replay that is nearly done, and for one with more than `LONG_REPLAY_BYTES` left. */
const REPLAY_POLL_MS = { short: 2, long: 20 };
const LONG_REPLAY_BYTES = 2 ** 20;

/** Controls the WAL stream and the replay of the local standby. */
export class Streaming {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #observer: Observer;

  constructor({ ctx, files, observer }: ServerParts) {
    this.#ctx = ctx;
    this.#files = files;
    this.#observer = observer;
  }

  /**
   * Disconnects from the upstream and waits for the walreceiver to exit, so that no further commit is confirmed (T13).
   *
   * @param pledge The epoch to pledge to, which is saved with the same fsync; 0 makes no new pledge.
   */
  async cutUpstream(pledge = 0): Promise<void> {
    const { pg, store } = this.#ctx;
    await this.#files.write({ upstream: null });
    this.#files.recordLoaded({ upstream: null });
    await pg.sessions.stopReceiving({ timeoutMs: CUT_TIMEOUT_MS });
    // A partly streamed first segment of a new timeline would hide WAL that this standby has confirmed (T46).
    await pg.wal.removeUnfinishedFork();
    await store.update({ upstream: null, pledge });
  }

  /** Saves the epoch and upstream, then starts streaming (R15). */
  async follow(upstream: UpstreamMember): Promise<void> {
    await this.#ctx.store.enterEpoch(upstream.epoch, { upstream, isStandby: true });
    await this.#stream(upstream);
    this.#ctx.log("info", "replication_started", `Replicating from ${this.#ctx.nameOf(upstream.id)}`, {
      epoch: upstream.epoch,
    });
  }

  /** Streams the WAL that a rewound data directory needs to become consistent, without confirming commits (R29). */
  async recoverFrom(upstream: UpstreamMember): Promise<void> {
    await this.#ctx.store.update({ upstream, pledge: upstream.epoch });
    // This epoch gives an `application_name` that is never synchronous. No commit may depend on data that would be
    // useless if the primary were lost now.
    await this.#stream({ id: upstream.id, epoch: UNCOUNTED });
    this.#ctx.log(
      "info",
      "recovery_streaming_started",
      `Streaming WAL from ${this.#ctx.nameOf(upstream.id)} to finish recovery`,
    );
  }

  /** Points PostgreSQL at an upstream, which the caller must already have saved. */
  async #stream(upstream: UpstreamMember): Promise<void> {
    const { nowMs } = this.#ctx;
    const { incarnation } = this.#ctx.saved;
    const { id } = this.#ctx.options;
    const address = this.#ctx.addressOf(upstream.id);
    if (incarnation === null) throw new Error("This node has no valid data directory");

    this.#observer.standby.upstream.restart(nowMs);
    await this.#files.apply({
      upstream: {
        ...address,
        addresses: this.#ctx.machine.addressesOf(address.host),
        applicationName: applicationName({ id, incarnation }, upstream.epoch),
        slotName: slotName(id),
      },
    });
    this.#files.recordLoaded({ upstream });
  }

  /**
   * Terminates the sessions that block replay, then sleeps briefly to let it advance. This is for a standby that writes
   * are waiting for: it can neither be promoted nor start streaming before it has replayed its WAL (R13, R40).
   */
  async unblockReplay(): Promise<void> {
    const { pg, log, server, waker } = this.#ctx;
    if (server?.kind !== "standby") return;
    const sessions = server.isReplayBlocked ? await pg.sessions.terminateReplayBlockers(SHORT_QUERY) : 0;
    if (sessions > 0) {
      log("warning", "replay_blockers_terminated", "Terminated sessions that blocked WAL replay", { sessions });
    }
    const isLong = sessions > 0 || server.endLsn - server.replayLsn > LONG_REPLAY_BYTES;
    await waker.sleep(isLong ? REPLAY_POLL_MS.long : REPLAY_POLL_MS.short);
  }

  /** Resumes a replay that was paused manually, which blocks any change of upstream (R12, T37). */
  async resumeReplay(): Promise<void> {
    const { pg, log } = this.#ctx;
    log("info", "replay_resumed", "Resuming WAL replay that was paused manually");
    await pg.query("select pg_catalog.pg_wal_replay_resume()", [], SHORT_QUERY);
  }
}
