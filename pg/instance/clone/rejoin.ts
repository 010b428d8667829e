import { join } from "node:path";
import {
  destroy,
  destroyPath,
  type Expendable,
  type HostPort,
  listNames,
  type Lsn,
  messageOf,
  parseLsn,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
} from "../../../base/mod.ts";
import { noRoomForClone, writeBackup } from "./backup_stream.ts";
import type { ConfigFiles, ReplicationLogin } from "../config/files.ts";
import { readControl } from "../host/control_file.ts";
import { type DataDir, dataMajor, rewindMarker } from "../host/data_dir.ts";
import { findDamagedDatabase } from "../wal/database_copies.ts";
import { makePrivate, renameDurably, writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import type { Processes } from "../server/postmaster.ts";
import { commandFailed, faultLines } from "../host/processes.ts";
import { conninfo, mergeAutoConf } from "../config/settings.ts";
import { listWalFiles, segmentOf, segmentOfName, walSegmentName } from "../wal/reader.ts";

/** A clone that runs for a week is considered stuck. */
const CLONE_TIMEOUT_MS = 7 * 24 * 3_600_000;
const CRASH_RECOVERY_TIMEOUT_MS = 3_600_000;
const KIB = 1024;

/** The upstream settings, which a clone must not inherit. */
const NOT_INHERITED: ReadonlyMap<string, string> = new Map([["primary_conninfo", ""], ["primary_slot_name", ""], [
  "restore_command",
  "",
]]);
/** Each try fetches twice as many segments as the last. */
const MAX_DRY_RUNS = 16;
/** pg_rewind has one exit code for all errors. With --progress, it prints this before it touches any file. */
const CONNECTED = /connected to server/;
const CONNECTION_LOST = /FATAL: |server closed the connection|could not (receive|send) data|SSL (SYSCALL|connection)/;
const NOT_BELIEVED = "pg_rewind found nothing to rewind although the data has diverged: a clone is needed";

export interface CloneOptions extends ReplicationLogin {
  /** Where to copy from. */
  readonly source: HostPort;
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /** This member's slot on the source, which then keeps the WAL until the copy streams (R41). */
  readonly slotName?: string;
  /** Awaited before the former data is set aside as `.pgraft-old`. */
  readonly beforeReplacing?: () => Promise<void>;
  /** Gives up when aborted. */
  readonly signal?: AbortSignal;
  /** Called with the progress. */
  readonly onProgress?: (doneBytes: number, totalBytes: number) => void;
  /** Requests a backup stream from the source's agent, in place of pg_basebackup. */
  readonly openBackup?: (signal: AbortSignal | undefined) => AsyncIterable<Uint8Array>;
}

export interface RewindOptions extends ReplicationLogin {
  /** The source server. It must have run a checkpoint since its promotion (T17). */
  readonly source: HostPort;
  /** Why the WAL after the fork may go. */
  readonly reason: Expendable;
  /** If pg_rewind finds a later fork, it takes two timelines with one number for the same (T27). */
  readonly latestForkLsn?: Lsn | undefined;
  /** When to give up. */
  readonly timeoutMs: number;
  /** Gives up when aborted. */
  readonly signal?: AbortSignal;
  /** Called whenever pg_rewind reports progress. */
  readonly onProgress?: () => void;
  /** Copies the archived segment that has an LSN into `pg_wal`. Returns false if there is none. */
  readonly restoreWal?: (lsn: Lsn) => Promise<boolean>;
}

/** One run of pg_rewind. The exit code is null if it was aborted or could not be run. */
interface RewindRun {
  readonly code: number | null;
  readonly said: string;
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

  /** Copies another server's data into the staging directory, then renames that to the data directory. */
  async clone(options: CloneOptions): Promise<void> {
    const data = this.data;
    const { staging } = data;
    data.requireStopped("clone");
    await data.walDisk.requireUsable();
    try {
      await this.#copy(options);
      await checkCopy(data, options);
      await refuseDamagedDatabase(data, options.signal);
      // From here on, the copy starts as a closed standby without an upstream, whoever starts it (R25).
      const auto = join(staging, "postgresql.auto.conf");
      await writeDurably(auto, mergeAutoConf(await readTextFileIfExists(auto) ?? "", NOT_INHERITED));
      await this.files.writeClosedStandby(staging);
      await syncPath(staging);
      await options.beforeReplacing?.();
      await data.setAside({ kind: "cloned", source: `${options.source.host}:${options.source.port}` });
      await removeIfThere(rewindMarker(data.path));
      await renameDurably(staging, data.path);
    } finally {
      await data.removeCopy(staging, { kind: "scratch" });
    }
  }

  /** Tries pg_basebackup, then the source's agent. */
  async #copy(options: CloneOptions): Promise<void> {
    const { openBackup, source, systemId, signal, onProgress } = options;
    const { staging, walDisk, options: { binaries } } = this.data;
    await this.data.clearStaging();
    await makePrivate(staging);
    await this.files.writePassFile(options, source);
    if (binaries.hasBaseBackup) {
      try {
        return await this.#runBaseBackup(options);
      } catch (error) {
        // A tablespace directory may be in use, as by the former copy. A backup from the agent can relocate it.
        const isTaken = error instanceof InstanceError && /directory ".*" exists but is not empty/.test(error.message);
        if (!openBackup || !isTaken) throw error;
      }
      await destroyPath(staging, { kind: "scratch" });
      await makePrivate(staging);
    }
    if (!openBackup) {
      throw new InstanceError(
        "no_binaries",
        `There is no pg_basebackup in "${binaries.dir}": install PostgreSQL's client package of version ${binaries.major}`,
      );
    }
    const from = `${source.host}:${source.port}`;
    await walDisk.place(staging);
    try {
      await writeBackup(this.data, staging, openBackup(signal), { systemId, from, onProgress });
    } catch (error) {
      if (signal?.aborted) throw new InstanceError("aborted", `Cloning from ${from} was aborted`);
      if (error instanceof InstanceError && error.code !== "command_failed") throw error;
      throw new InstanceError(
        "command_failed",
        `Cloning from the agent of ${from} failed: ${messageOf(error)}. Nothing was replaced`,
      );
    }
  }

  /** Reads pg_basebackup's progress, and stops it when the copy cannot fit. */
  async #runBaseBackup({ source, slotName, signal, onProgress }: CloneOptions): Promise<void> {
    const data = this.data;
    const freeBytes = await data.diskFreeBytes({ withWal: false });
    const walDir = await data.walDisk.newDirectory();
    const tooSmall = new AbortController();
    // The name is in no sync rule (T10).
    const target = conninfo(this.files.conninfo(source, "pgraft_clone"));
    try {
      const result = await data.run("pg_basebackup", [
        "-D",
        data.staging,
        ...walDir ? ["--waldir", walDir] : [],
        "-X",
        "stream",
        ...slotName ? ["--slot", slotName] : [],
        "--checkpoint=fast",
        "--no-password",
        "--progress",
        "-d",
        target,
      ], {
        // Its WAL streamer outlives the agent, and holds the slot. The next clone finds it there, and kills it.
        directory: data.staging,
        timeoutMs: CLONE_TIMEOUT_MS,
        signal: signal ? AbortSignal.any([tooSmall.signal, signal]) : tooSmall.signal,
        onError: (text) => {
          const match = [...text.matchAll(/(\d+)\/(\d+) kB \(.*?\), \d+\/(\d+) tablespace/g)].at(-1);
          if (!match) return;
          const totalBytes = Number(match[2]) * KIB;
          onProgress?.(Number(match[1]) * KIB, totalBytes);
          // The total includes the other tablespaces, which have disks of their own.
          if (match[3] === "1" && freeBytes !== null && totalBytes > freeBytes) {
            tooSmall.abort(noRoomForClone(data, totalBytes, freeBytes));
          }
        },
      });
      if (result.code !== 0) {
        throw commandFailed(`Cloning from ${source.host}:${source.port}`, result, "Nothing was replaced");
      }
    } catch (error) {
      tooSmall.signal.throwIfAborted();
      throw error;
    }
  }

  /**
   * Runs pg_rewind so that this directory can follow the source.
   *
   * An interruption leaves the marker, which forces a clone. A failure before any change leaves none. "No rewind
   * required" is a failure: the caller knows from the epochs that the data has diverged.
   */
  async rewind(options: RewindOptions): Promise<RewindResult> {
    const data = this.data;
    const { path } = data;
    data.requireStopped("rewind");
    const state = await data.inspect();
    if (state.kind !== "present") return failed(state.kind === "empty" ? "there is no data" : state.reason);
    const { controlState, segmentBytes } = state;
    if (!data.options.binaries.hasRewind) return failed("there is no pg_rewind");
    if (!state.hasChecksums && !state.walLogHints) return failed("the data has neither checksums nor wal_log_hints");
    // To end such a recovery, pg_rewind would run single-user mode, which ignores timelines (T20).
    if (controlState === "in archive recovery") return failed("the standby was not stopped cleanly");
    const unmounted = await data.whyNotMounted();
    if (unmounted !== null) return failed(unmounted);
    const shared = await findSharedTablespace(path);
    if (shared !== null) return failed(`it would delete what else is in ${shared}`);
    await this.processes.removeStaleFiles();
    await this.files.writePassFile(options, options.source);
    // pg_rewind refuses a directory with a signal file if it must recover it first (T18).
    await removeIfThere(data.file("standby.signal"));
    await syncPath(path);
    try {
      // pg_rewind would run crash recovery itself, but then no dry run is possible and any failure would leave the
      // marker.
      if (!controlState.startsWith("shut down")) {
        await data.run("postgres", ["--single", "-D", path, "template1"], {
          timeoutMs: Math.min(options.timeoutMs, CRASH_RECOVERY_TIMEOUT_MS),
        });
      }
      const trial = await this.#dryRun(options, segmentBytes);
      if (trial.code !== 0) {
        const lacksSource = !CONNECTED.test(trial.said) || CONNECTION_LOST.test(trial.said);
        return { kind: lacksSource || trial.code === null ? "not_started" : "failed", why: faultLines(trial.said) };
      }
      if (/no rewind required/.test(trial.said)) return failed(NOT_BELIEVED);
      if ((forkIn(trial.said).forkLsn ?? Infinity) > (options.latestForkLsn ?? Infinity)) {
        return failed("pg_rewind finds the fork too late");
      }
      const marker = rewindMarker(path);
      const { code, said } = await destroy(`Rewinding "${path}"`, options.reason, async () => {
        await writeDurably(marker, await Deno.readFile(data.file("global/pg_control")));
        return await this.#runRewind(options, "real");
      });
      // The source may have run out of connections since the dry run.
      if (code === 1 && CONNECTED.test(trial.said) && !CONNECTED.test(said)) {
        await removeIfThere(marker);
        await syncPath(data.file(".."));
        return { kind: "not_started", why: faultLines(said) };
      }
      if (code !== 0) return failed(faultLines(said));
      const isNeeded = !/no rewind required/.test(said);
      if (isNeeded && !await eraseDivergedWal(path, said, segmentBytes)) {
        return failed("pg_rewind did not say where the WAL forks");
      }
      if (isNeeded) await removeHigherTimelines(data);
      await this.files.writeClosedStandby();
      await removeIfThere(marker);
      await syncPath(data.file(".."));
      return isNeeded ? { kind: "done" } : failed(NOT_BELIEVED);
    } finally {
      await this.files.writeClosedStandby();
    }
  }

  /** A dry run would fetch all files only to drop them, so it is ended as soon as it has its plan. */
  async #runRewind(
    { source, timeoutMs, signal, onProgress }: RewindOptions,
    mode: "dry" | "real",
  ): Promise<RewindRun> {
    const { path } = this.data;
    const server = conninfo({ ...this.files.conninfo(source, "pgraft_rewind"), dbname: "postgres" });
    const args = ["-D", path, `--source-server=${server}`, "--progress", ...mode === "dry" ? ["--dry-run"] : []];
    const planned = new AbortController();
    let said = "";
    try {
      const { code } = await this.data.run("pg_rewind", args, {
        // The working directory lets the next agent find and kill an orphaned pg_rewind (R23).
        directory: path,
        timeoutMs,
        signal: signal ? AbortSignal.any([planned.signal, signal]) : planned.signal,
        onError: (text) => {
          said += text;
          onProgress?.();
          if (mode === "dry" && /need to copy \d+ MB/.test(said)) planned.abort();
        },
      });
      return { code, said };
    } catch (error) {
      return planned.signal.aborted && !signal?.aborted ? { code: 0, said } : { code: null, said: messageOf(error) };
    }
  }

  /**
   * pg_rewind reads backwards to the last checkpoint before the fork. WAL that it misses comes from the archive (R41).
   */
  async #dryRun(options: RewindOptions, segmentBytes: number): Promise<RewindRun> {
    let formerName = "";
    for (let tries = 0;; tries++) {
      const result = await this.#runRewind(options, "dry");
      const [, name] = /could not open file ".*pg_wal\/([0-9A-F]{24})"/.exec(result.said) ?? [];
      if (!name || name === formerName || tries === MAX_DRY_RUNS) return result;
      formerName = name;
      const missing = segmentOfName(name, segmentBytes);
      for (let back = 0; back < 2 ** tries && back < missing; back++) {
        if (!await options.restoreWal?.((missing - back) * segmentBytes)) break;
      }
    }
  }
}

function failed(why: string): RewindResult {
  return { kind: "failed", why };
}

async function checkCopy({ staging, options: { binaries } }: DataDir, options: CloneOptions): Promise<void> {
  // A newer pg_basebackup copies an older server without complaint.
  const major = await dataMajor(staging);
  if (major !== binaries.major) {
    throw new InstanceError(
      "bad_version",
      `The copy is of PostgreSQL ${major}, and "${binaries.dir}" is ${binaries.version}: use one major version on all nodes`,
    );
  }
  const control = await readControl(staging);
  if (!control.ok) {
    throw new InstanceError("unreadable_data", `The copied pg_control cannot be used, ${control.reason}: clone again`);
  }
  if (options.systemId === null || options.systemId === control.value.systemId) return;
  throw new InstanceError(
    "foreign_data",
    `The server at ${options.source.host}:${options.source.port} holds cluster ${control.value.systemId}, expected ${options.systemId}: correct the address`,
  );
}

async function refuseDamagedDatabase({ staging, options }: DataDir, signal: AbortSignal | undefined): Promise<void> {
  const label = await readTextFileIfExists(join(staging, "backup_label"));
  const startLsn = parseLsn(/^START WAL LOCATION: (\S+)/.exec(label ?? "")?.[1] ?? "");
  const control = await readControl(staging);
  if (startLsn === null || !control.ok) return;
  const wal = { source: staging, segmentBytes: control.value.segmentBytes, startLsn, major: options.binaries.major };
  const damage = await findDamagedDatabase(wal, signal);
  if (damage !== null) throw new InstanceError("command_failed", `${damage}: clone again`);
}

function forkIn(said: string): { readonly forkLsn: Lsn | null; readonly timeline: number } {
  const [, at = "", timeline] = /diverged at WAL location (\S+) on timeline (\d+)/.exec(said) ?? [];
  return { forkLsn: parseLsn(at), timeline: Number(timeline) };
}

/**
 * pg_rewind keeps the old timeline's segment at the fork, with the records that it has just undone. If the source has
 * removed the new timeline's file of that segment, recovery would fall back on the old one, and replay them (T42).
 * Returns false if the fork is not known.
 */
async function eraseDivergedWal(dataDir: string, said: string, segmentBytes: number): Promise<boolean> {
  const { forkLsn, timeline } = forkIn(said);
  if (forkLsn === null) return false;
  const segment = segmentOf(forkLsn, segmentBytes);
  const first = walSegmentName(timeline, segment, segmentBytes);
  const ofTimeline = new RegExp(`^${first.slice(0, 8)}[0-9A-F]{16}$`);
  for (const name of await listWalFiles(dataDir, ofTimeline)) {
    if (name < first) continue;
    const path = join(dataDir, "pg_wal", name);
    await destroy(`Erasing the rewound records in "${path}"`, { kind: "given_up" }, async () => {
      await Deno.truncate(path, name === first ? forkLsn % segmentBytes : 0);
      await Deno.truncate(path, segmentBytes);
    });
    await syncPath(path);
  }
  return true;
}

/** pg_rewind keeps the segments that it has read. One of a lost site's timeline could pass for the newest WAL (R48). */
async function removeHigherTimelines(data: DataDir): Promise<void> {
  const sourceTimeline = (await data.control())?.minRecoveryTimeline || Infinity;
  for (const name of await listWalFiles(data.path, /^[0-9A-F]{24}/)) {
    if (parseInt(name.slice(0, 8), 16) > sourceTimeline) {
      await destroyPath(data.file(`pg_wal/${name}`), { kind: "given_up" });
    }
  }
  await syncPath(data.file("pg_wal"));
}

/** pg_rewind removes all in a tablespace's directory that its source lacks, such as another copy or version. */
async function findSharedTablespace(dataDir: string): Promise<string | null> {
  for (const name of await listNames(join(dataDir, "pg_tblspc"))) {
    const location = join(dataDir, "pg_tblspc", name);
    if ((await listNames(location)).length > 1) return await Deno.realPath(location);
  }
  return null;
}
