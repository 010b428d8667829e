/**
 * The two ways in which a node rejoins as a standby when it cannot simply stream (R29). A clone builds a new data
 * directory, and replaces the old one only when it is complete. A rewind reads much less, but modifies the directory in
 * place, so an interrupted one must be followed by a clone.
 *
 * A marker file beside the data directory records that a rewind is in progress. Both operations leave a closed standby,
 * so that the directory cannot become a second primary.
 *
 * @module
 */
import { join } from "node:path";
import { invariant, pathExists, readTextFileIfExists, removeIfExists, syncPath } from "../../../base/mod.ts";
import type { ConfigFiles } from "../config/files.ts";
import { writePassFile } from "../config/replication_login.ts";
import { mergeAutoConf } from "../config/syntax.ts";
import { faultLines } from "../host/command_errors.ts";
import type { DataDir } from "../host/data_dir.ts";
import type { PresentData } from "../host/data_state.ts";
import { renameDurably, writeDurably } from "../host/disk.ts";
import { rewindMarker } from "../host/layout.ts";
import { killProcessesIn } from "../host/processes.ts";
import { markFinished } from "../host/tablespaces.ts";
import type { Processes } from "../server/postmaster.ts";
import { type FirstCopySource, tryFirstCopy } from "./first_copy.ts";
import {
  dryRunPgRewind,
  findSharedTablespace,
  markAndRewind,
  type RewindOptions,
  type RewindRun,
} from "./pg_rewind.ts";
import { receiveBackup, type ReceiveOptions } from "./receiver.ts";
import { eraseDivergedWal, removeHigherTimelines } from "./rewound_wal.ts";

const CRASH_RECOVERY_TIMEOUT_MS = 3_600_000;

/** The upstream settings, which a clone must not inherit. */
const NOT_INHERITED: ReadonlyMap<string, string> = new Map([
  ["primary_conninfo", ""],
  ["primary_slot_name", ""],
  ["restore_command", ""],
]);
const UNEXPECTED_NO_OP = "pg_rewind found nothing to rewind although the data has diverged: a clone is needed";

/** Options of {@linkcode Rejoin.clone}. */
export interface CloneOptions extends Omit<ReceiveOptions, "target" | "seed" | "requiredTablespaces"> {
  /** Returns the OIDs of the primary's tablespaces, which a standby must have to be the source. */
  readonly primaryTablespaces?: () => Promise<readonly string[]>;
  /** Asked if this node has no data at all. Returns null if pg_basebackup does not suit the source. */
  readonly firstCopySource?: () => Promise<FirstCopySource | null>;
  /** Awaited before the former data is set aside as `.pgraft-old`. */
  readonly beforeReplacing?: () => Promise<void>;
}

/** How a rewind ended. */
export type RewindResult =
  | { readonly kind: "done" }
  /** It could not use its source, and has changed nothing. Another attempt may succeed. */
  | { readonly kind: "not_started"; readonly why: string }
  /** The rewind is impossible, or has left the directory half rewound. */
  | { readonly kind: "failed"; readonly why: string };

/** Brings a stopped server's data onto another server's history, by a clone or a rewind (R29). */
export class Rejoin {
  constructor(
    private readonly data: DataDir,
    private readonly processes: Processes,
    private readonly files: ConfigFiles,
  ) {}

  /**
   * Copies another server's data into the staging directory, then renames that to the data directory. Only the blocks
   * that neither directory has are transferred. After a failure, the staging directory stays for the next attempt.
   */
  async clone(options: CloneOptions): Promise<void> {
    const data = this.data;
    const { staging } = data;
    data.requireStopped("clone");
    await data.walDisk.requireUsable();
    await killProcessesIn(staging);
    const requiredTablespaces = await options.primaryTablespaces?.() ?? [];
    const mayUseBaseBackup = requiredTablespaces.length === 0 && await this.#canUseBaseBackup();
    const firstCopySource = mayUseBaseBackup ? await options.firstCopySource?.() : null;
    const isCopied = firstCopySource ? await tryFirstCopy(data, firstCopySource, options) : false;
    if (!isCopied) await receiveBackup(data, { ...options, target: staging, seed: data.path, requiredTablespaces });

    // From here on, the clone starts as a closed standby without an upstream, whoever starts it (R25).
    const autoConf = join(staging, "postgresql.auto.conf");
    await writeDurably(autoConf, mergeAutoConf(await readTextFileIfExists(autoConf) ?? "", NOT_INHERITED));
    await this.files.writeClosedStandby(staging);
    await syncPath(staging);

    // The clone is complete and durable, so the old data may now make way for it.
    await options.beforeReplacing?.();
    await data.setAside({ kind: "cloned", source: options.sourceName });
    await removeIfExists(rewindMarker(data.path));
    await markFinished(staging);
    await renameDurably(staging, data.path);
  }

  /** Whether pg_basebackup is installed, and there is nothing to compare with. */
  async #canUseBaseBackup(): Promise<boolean> {
    const { staging, options } = this.data;
    if (!options.binaries.hasBaseBackup || await pathExists(staging)) return false;
    return (await this.data.inspect()).kind === "empty";
  }

  /**
   * Runs pg_rewind so that this directory can follow the source.
   *
   * An interruption leaves the marker, which forces a clone. A failure before any change leaves none. "No rewind
   * required" is a failure: the caller knows from the cluster's history of promotions that the data has diverged.
   */
  async rewind(options: RewindOptions): Promise<RewindResult> {
    const { data, files } = this;
    data.requireStopped("rewind");
    const state = await data.inspect();
    if (state.kind === "empty") return failed("the data directory is empty");
    if (state.kind === "unusable") return failed(state.reason);
    const blocker = await this.#findRewindBlocker(state);
    if (blocker !== null) return failed(blocker);

    await this.processes.removeStaleFiles();
    await writePassFile(data, options, options.source);

    // pg_rewind refuses a directory with a signal file if it must recover it first (T18).
    await removeIfExists(data.file("standby.signal"));
    await syncPath(data.path);
    try {
      // pg_rewind would run crash recovery itself, but then no dry run is possible and any failure would force a clone.
      if (!state.controlState.startsWith("shut down")) {
        // The exit code is not checked: if recovery fails, the dry run rejects the directory as not cleanly shut down.
        await data.run("postgres", ["--single", "-D", data.path, "template1"], {
          timeoutMs: Math.min(options.timeoutMs, CRASH_RECOVERY_TIMEOUT_MS),
        });
      }

      const dryRun = await dryRunPgRewind(data, options, state.segmentBytes);
      const failure = checkDryRun(dryRun, options);
      if (failure !== null) return failure;
      return await this.#rewindInPlace(options, dryRun, state.segmentBytes);
    } finally {
      // Restore the signal file, whatever the outcome.
      await files.writeClosedStandby();
    }
  }

  /** Returns why pg_rewind cannot be run safely on this data; null if it can. */
  async #findRewindBlocker(state: PresentData): Promise<string | null> {
    const { data } = this;
    if (!data.options.binaries.hasRewind) return "pg_rewind is not installed";
    if (!state.hasChecksums && !state.walLogHints) return "neither data checksums nor wal_log_hints are enabled";
    // To finish such a recovery, pg_rewind would run single-user mode, which ignores timelines (T20).
    if (state.controlState === "in archive recovery") return "the standby was not stopped cleanly";

    const unmounted = await data.whyNotMounted();
    if (unmounted !== null) return unmounted;
    const shared = await findSharedTablespace(data.path);
    return shared === null ? null : `pg_rewind would delete unrelated files in ${shared}`;
  }

  /** The destructive step. The marker is written first, and removed only if the directory is known to be usable. */
  async #rewindInPlace(options: RewindOptions, dryRun: RewindRun, segmentBytes: number): Promise<RewindResult> {
    invariant(dryRun.code === 0, "a rewind follows a successful dry run");
    const { data, files } = this;
    const run = await markAndRewind(data, options);

    // The source may have run out of connections since the dry run. Nothing has been modified in that case.
    // A missing "connected" message is trusted only if the dry run has shown that this pg_rewind prints one.
    const failedToConnect = run.code === 1 && dryRun.hasConnected && !run.hasConnected;
    if (failedToConnect) {
      await this.#removeRewindMarker();
      return { kind: "not_started", why: faultLines(run.output) };
    }
    // Any other failure may have modified files, so the marker stays and forces a clone.
    if (run.code !== 0) return failed(faultLines(run.output));

    if (!run.isNoOp) {
      if (run.fork === null) return failed("pg_rewind did not report the point of divergence");
      await eraseDivergedWal(data.path, run.fork, segmentBytes);
      await removeHigherTimelines(data);
    }

    // The directory must start as a standby that rejects clients (R25) before it is declared usable.
    await files.writeClosedStandby();
    await this.#removeRewindMarker();
    return run.isNoOp ? failed(UNEXPECTED_NO_OP) : { kind: "done" };
  }

  async #removeRewindMarker(): Promise<void> {
    const { data } = this;
    await removeIfExists(rewindMarker(data.path));
    await syncPath(data.file(".."));
  }
}

/** Returns the rewind's result if the dry run rules out a real one; otherwise null. */
function checkDryRun(run: RewindRun, { latestForkLsn }: RewindOptions): RewindResult | null {
  if (run.code !== 0) {
    // A timeout, a cancellation or a connection failure says nothing about the data, so it must not cause a clone.
    const isTransient = run.code === null || !run.hasConnected || run.hasLostConnection;
    return { kind: isTransient ? "not_started" : "failed", why: faultLines(run.output) };
  }
  if (run.isNoOp) return failed(UNEXPECTED_NO_OP);
  if (latestForkLsn === undefined) return null;

  // A later fork means that pg_rewind has confused two timelines with the same number, and would undo too little.
  const isForkPlausible = run.fork !== null && run.fork.lsn <= latestForkLsn;
  return isForkPlausible ? null : failed("pg_rewind reported a later point of divergence than expected");
}

function failed(why: string): RewindResult {
  return { kind: "failed", why };
}
