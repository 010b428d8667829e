/**
 * Starts the local PostgreSQL server.
 *
 * A server always starts closed (R22). Opening is a separate step, which the plan takes once a standby streams or a
 * primary has passed its barrier.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { PLACEHOLDER_LIST, synchronousStandbyNames, type SyncRule } from "../../cluster/mod.ts";
import { hasCode } from "../../instance/mod.ts";
import type { PrimaryServer, StandbyServer } from "../../policy/mod.ts";
import type { ClusterParameters } from "../config/parameters.ts";
import type { ServerFiles } from "../config/server_files.ts";
import type { Context } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { GuardKeeper } from "./guard.ts";
import type { ServerParts } from "./parts.ts";
import type { ServerControl } from "./server.ts";
import type { StartHistory } from "./start_history.ts";

/** How long to wait for a start. If recovery takes longer, the agent's loop continues. */
const START_TIMEOUT_MS = 3000;
/**
 * How long to wait for a start as a primary. `standby.signal` is restored afterwards, so the server must have checked
 * for that file by then.
 */
const PRIMARY_START_TIMEOUT_MS = 15_000;

/** Starts PostgreSQL, and records the outcome in the start history. */
export class ServerStarter {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  readonly #starts: StartHistory;
  readonly #guard: GuardKeeper;

  constructor(
    { ctx, files, parameters, observer, starts, guard }: ServerParts,
    private readonly server: ServerControl,
  ) {
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parameters;
    this.#observer = observer;
    this.#starts = starts;
    this.#guard = guard;
  }

  /** Starts a closed standby without an upstream. It can neither serve clients nor confirm commits (R15, R25). */
  async startStandby(): Promise<void> {
    const ctx = this.#ctx;
    const { pg } = ctx;
    const { promotesTo } = ctx.saved;
    // A start is planned only for a stopped server, so one that should be running has crashed.
    const hasExited = this.#starts.isExpectedToRun;
    this.#starts.recordStopped();
    // An exit on a full disk is not counted as a crash, because it is reported separately and has another remedy.
    if (hasExited && this.#observer.disk.hasSpace) {
      this.#starts.recordCrash(`PostgreSQL exited unexpectedly: ${await pg.lastErrors().catch(messageOf)}`);
      // After repeated crashes, return to the agent's loop, which decides whether to delay the next start.
      if (this.#starts.crashLoop) return;
    }

    // A leftover process could write to the files of the new server (R23).
    if (pg.processes.isOccupied()) await pg.stop("immediate");
    // Recovery empties the unlogged relations, so they must be listed first.
    await this.server.unlogged.listing;
    // A promotion that crashed before its first WAL record leaves the files of an empty timeline (R19).
    const hasUndonePromotion = promotesTo !== undefined && await pg.wal.undoPromotion(promotesTo);
    if (hasUndonePromotion) this.#starts.recordPromotion("died");
    // A partly streamed first segment of a new timeline would hide WAL that this standby has confirmed (T46).
    await pg.wal.removeUnfinishedFork();

    const mode = this.#starts.chooseStandbyMode();
    const isWarm = mode === "warm";
    if (isWarm) {
      ctx.log("warning", "hot_standby_disabled", "Starting without hot standby after repeated startup failures");
    }
    const isDone = (): boolean => ctx.isUp || this.#lacksWal();
    await this.#startClosed(null, () => pg.start({ timeoutMs: START_TIMEOUT_MS, isWarm, isDone }));
    this.#starts.recordStandbyStart(mode);
  }

  /** Whether the server cannot finish starting until a later step supplies WAL. Rewound data usually needs some. */
  #lacksWal(): boolean {
    const { server, saved } = this.#ctx;
    if (server?.kind !== "starting") return false;
    const isReplayingRewind = saved.rewound > 0 && server.replayLsn !== undefined;
    return isReplayingRewind || server.end?.isShort === true;
  }

  /**
   * Restarts a cleanly stopped primary without recovery, which preserves its unlogged tables (R42). Its new epoch is
   * saved before it can write WAL.
   */
  async startPrimary(rule: SyncRule): Promise<void> {
    const { pg, store } = this.#ctx;
    await store.enterEpoch(rule.epoch);
    await this.#startClosed(rule, () => pg.startAsPrimary({ timeoutMs: PRIMARY_START_TIMEOUT_MS }));
    // The guard process stops the primary if the agent dies (R8).
    await this.#guard.hold();
  }

  /**
   * Writes the files of a closed server and starts it: a primary under `rule`, or a standby if that is null. A timeout
   * is not an error, because recovery may take long and the agent keeps observing the server.
   */
  async #startClosed(rule: SyncRule | null, start: () => Promise<void>): Promise<void> {
    const { log, store } = this.#ctx;
    const files = this.#files;
    // A standby gets a placeholder that blocks commits. With an empty list, it could acknowledge unreplicated commits
    // right after a promotion (R5).
    const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
    const rendered = { hba: "closed", rule: rule?.number ?? 0, upstream: null } as const;
    await this.#parameters.prepareStart();
    await files.write({ upstream: null, names, hba: "closed" });

    // The server may come up although its start reports an error, as on a full disk.
    files.recordLoaded(rendered);
    await store.update({ upstream: null });
    log("info", "postgres_starting", "Starting PostgreSQL", { role: rule ? "primary" : "standby" });
    this.#parameters.beginStart();
    try {
      await start();
    } catch (error) {
      if (hasCode(error, "start_failed")) await this.#handleFailedStart(messageOf(error));
      if (!hasCode(error, "timeout")) throw error;
      log("info", "postgres_start_slow", "PostgreSQL is still starting");
    }

    // The previous server may have exited without `stop()`, and nothing that was known about it applies to this one.
    this.server.forget();
    files.recordLoaded(rendered);
    // A list that is set by a reload takes effect late (T8), but one that was in the files at startup needs no check.
    if (names !== "") files.confirmStandbyList();
  }

  /** Reverts the settings that may have caused a failed start. If there are none, the failure is counted. */
  async #handleFailedStart(why: string): Promise<void> {
    const { pg, debug } = this.#ctx;
    // This repair is best effort, and no error of it may hide the error of the start.
    const isRepaired = await pg.files.disableFatalAlterations(why).catch(debug);
    if (isRepaired) return;

    const isReverted = await this.#parameters.revert(why);
    if (!isReverted) this.#starts.recordFailedStart(why);
  }

  /** Records a successful start. A rewound data directory is then consistent. */
  async noteStarted(server: StandbyServer | PrimaryServer): Promise<void> {
    const { store } = this.#ctx;
    this.#starts.recordRunning(server);
    await this.#parameters.confirmStart();
    if (store.saved.rewound > 0) await store.update({ rewound: 0 });
  }
}
