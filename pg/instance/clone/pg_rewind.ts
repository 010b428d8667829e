/**
 * Runs pg_rewind. The program has a single exit code for all errors, so what happened has to be parsed from its output.
 *
 * @module
 */
import { join } from "node:path";
import {
  destroy,
  type Expendable,
  type HostPort,
  listNames,
  type Lsn,
  messageOf,
  parseLsn,
} from "../../../base/mod.ts";
import { libpqParameters, type ReplicationLogin } from "../config/replication_login.ts";
import { conninfo } from "../config/syntax.ts";
import type { DataDir } from "../host/data_dir.ts";
import { writeDurably } from "../host/disk.ts";
import { CONTROL_FILE, rewindMarker } from "../host/layout.ts";
import { segmentOfName } from "../wal/file_names.ts";
import type { Fork } from "./rewound_wal.ts";

/** The limit on retries of a dry run. Each one restores twice as many segments as the previous one. */
const MAX_DRY_RUN_RETRIES = 16;
/** With --progress, pg_rewind prints this before it modifies any file. */
const CONNECTED = /connected to server/;
const CONNECTION_LOST = /FATAL: |server closed the connection|could not (receive|send) data|SSL (SYSCALL|connection)/;

const PLAN_COMPLETE = /need to copy \d+ MB/;
const NOT_NEEDED = /no rewind required/;
const DIVERGED = /diverged at WAL location (\S+) on timeline (\d+)/;
const MISSING_SEGMENT = /could not open file ".*pg_wal\/([0-9A-F]{24})"/;

export interface RewindOptions extends ReplicationLogin {
  /**
   * The source server. Until its first checkpoint after a promotion, pg_rewind may wrongly find nothing to do (T17).
   */
  readonly source: HostPort;
  /** Why the WAL after the fork may be discarded. */
  readonly reason: Expendable;
  /** An upper bound on the fork. A later one means that pg_rewind confused two timelines with one number (T27). */
  readonly latestForkLsn?: Lsn | undefined;
  /** The timeout of each run of pg_rewind. */
  readonly timeoutMs: number;
  /** Cancels the rewind. */
  readonly signal?: AbortSignal;
  /** Called whenever pg_rewind reports progress. */
  readonly onProgress?: () => void;
  /** Copies the archived segment that has an LSN into `pg_wal`. Returns false if there is none. */
  readonly restoreWal?: (lsn: Lsn) => Promise<boolean>;
}

/** What one run of pg_rewind has reported. */
export interface RewindRun {
  /** The exit code; null if it was aborted, timed out or could not be started. */
  readonly code: number | null;
  /** Its standard error, or why there is no exit code. */
  readonly output: string;
  readonly hasConnected: boolean;
  readonly hasLostConnection: boolean;
  /** Whether it found nothing to rewind. */
  readonly isNoOp: boolean;
  /** Null if pg_rewind has not reported a divergence. */
  readonly fork: Fork | null;
}

/** Rewinds the data directory. It first writes the marker that declares it unusable, which the caller must remove. */
export function markAndRewind(data: DataDir, options: RewindOptions): Promise<RewindRun> {
  return destroy(`Rewinding "${data.path}"`, options.reason, async () => {
    await writeDurably(rewindMarker(data.path), await Deno.readFile(data.file(CONTROL_FILE)));
    return await runPgRewind(data, options, "real");
  });
}

/** Runs pg_rewind once. A dry run would fetch all files only to discard them, so it is stopped once it has a plan. */
async function runPgRewind(
  data: DataDir,
  { source, replicationUser, timeoutMs, signal, onProgress }: RewindOptions,
  mode: "dry" | "real",
): Promise<RewindRun> {
  const login = libpqParameters(data, source, { user: replicationUser, applicationName: "pgraft_rewind" });
  const server = conninfo({ ...login, dbname: "postgres" });
  const args = ["-D", data.path, `--source-server=${server}`, "--progress"];
  if (mode === "dry") args.push("--dry-run");

  const planned = new AbortController();
  let output = "";
  try {
    const { code } = await data.run("pg_rewind", args, {
      // The working directory lets the next agent find and kill an orphaned pg_rewind (R23).
      directory: data.path,
      timeoutMs,
      signal: signal ? AbortSignal.any([planned.signal, signal]) : planned.signal,
      onStderr: (text) => {
        output += text;
        onProgress?.();
        if (mode === "dry" && PLAN_COMPLETE.test(output)) planned.abort();
      },
    });
    return parseRun(code, output);
  } catch (error) {
    const isDryRunComplete = planned.signal.aborted && !signal?.aborted;
    if (isDryRunComplete) return parseRun(0, output);
    // Any other failure is a result too: the caller must decide what it means for the data directory.
    return parseRun(null, messageOf(error));
  }
}

function parseRun(code: number | null, output: string): RewindRun {
  const [, forkText = "", timeline] = DIVERGED.exec(output) ?? [];
  const lsn = parseLsn(forkText);
  return {
    code,
    output,
    hasConnected: CONNECTED.test(output),
    hasLostConnection: CONNECTION_LOST.test(output),
    isNoOp: NOT_NEEDED.test(output),
    fork: lsn === null ? null : { lsn, timeline: Number(timeline) },
  };
}

/**
 * Does a dry run. pg_rewind reads backwards to the last checkpoint before the fork. If a segment is missing, that one
 * and some before it are restored from the archive, and the run is repeated (R41).
 */
export async function dryRunPgRewind(
  data: DataDir,
  options: RewindOptions,
  segmentBytes: number,
): Promise<RewindRun> {
  let previousName = "";
  for (let retries = 0;; retries++) {
    const run = await runPgRewind(data, options, "dry");
    const [, name] = MISSING_SEGMENT.exec(run.output) ?? [];
    if (!name) return run;
    // The same name twice means that the archive does not have the segment either.
    if (name === previousName || retries === MAX_DRY_RUN_RETRIES) return run;
    previousName = name;

    // The distance to the checkpoint is unknown, so restore 1, 2, 4, ... segments. Segment numbers start at 1.
    const missing = segmentOfName(name, segmentBytes);
    const oldest = Math.max(1, missing - 2 ** retries + 1);
    for (let segment = missing; segment >= oldest; segment--) {
      const isRestored = await options.restoreWal?.(segment * segmentBytes);
      if (!isRestored) break;
    }
  }
}

/** Finds a tablespace location with other content, such as another version's files, which pg_rewind would delete. */
export async function findSharedTablespace(dataDir: string): Promise<string | null> {
  for (const name of await listNames(join(dataDir, "pg_tblspc"))) {
    const location = join(dataDir, "pg_tblspc", name);
    if ((await listNames(location)).length > 1) return await Deno.realPath(location);
  }
  return null;
}
