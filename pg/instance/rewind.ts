import { join } from "node:path";
import {
  messageOf,
  parseLsn,
  removeIfThere,
  syncPath,
} from "../../base/mod.ts";
import { checkStopped } from "./clone.ts";
import { writeDurably } from "./errors.ts";
import { inspectDataDir, rewindMarker } from "./inspect.ts";
import type { InstanceContext } from "./instance_context.ts";
import { removeStaleFiles } from "./postmaster.ts";
import { faultLines, runCommand } from "./processes.ts";
import {
  writeClosedFiles,
  writePassFile,
  writeStandbySignal,
} from "./render.ts";
import { conninfo, upstreamConninfo } from "./settings.ts";
import type { PresentData, RewindOptions, RewindResult } from "./types.ts";
import {
  listWalFiles,
  segmentOf,
  segmentOfName,
  walSegmentName,
} from "./wal_reader.ts";

/** R29: why this directory cannot be rewound; null when it can. */
function hindrance(
  context: InstanceContext,
  state: PresentData,
): string | null {
  if (!context.options.binaries.hasRewind) return "there is no pg_rewind";
  if (!state.hasChecksums && !state.walLogHints) {
    return "the data has neither checksums nor wal_log_hints";
  }
  // T20: to end such a recovery, pg_rewind would run single-user mode, which ignores timelines.
  return state.controlState === "in archive recovery"
    ? "the standby was not stopped cleanly"
    : null;
}

async function run(
  context: InstanceContext,
  options: RewindOptions,
  extra: readonly string[],
): Promise<{ code: number; said: string }> {
  const { binaries } = context.options;
  const source = conninfo({
    ...upstreamConninfo(context, {
      ...options.source,
      applicationName: "pgraft_rewind",
    }),
    dbname: "postgres",
  });
  try {
    const result = await runCommand(
      join(binaries.dir, "pg_rewind"),
      ["-D", context.dataDir, `--source-server=${source}`, ...extra],
      {
        clock: context.clock,
        // This lets the next agent find and kill an orphaned pg_rewind (R23).
        directory: context.dataDir,
        timeoutMs: options.timeoutMs,
        ...(options.signal === undefined ? {} : { signal: options.signal }),
      },
    );
    return { code: result.code, said: `${result.stdout}\n${result.stderr}` };
  } catch (error) {
    return { code: 1, said: messageOf(error) };
  }
}

/**
 * Runs pg_rewind so that this directory can follow the source (R29).
 *
 * An interruption leaves the marker, which forces a clone. A failure before any change leaves none. "No rewind
 * required" is a failure: the caller knows from the epochs that the data has diverged.
 */
export async function rewind(
  context: InstanceContext,
  options: RewindOptions,
): Promise<RewindResult> {
  checkStopped(context, "rewind");
  const { dataDir } = context;
  const state = await inspectDataDir(context);
  if (state.kind !== "present") {
    return {
      kind: "failed",
      why: state.kind === "empty" ? "there is no data" : state.reason,
    };
  }
  const why = hindrance(context, state);
  if (why !== null) return { kind: "failed", why };
  await removeStaleFiles(context);
  await writePassFile(context, options, options.source);
  // T18: pg_rewind refuses a directory with a signal file where it must recover it first.
  await removeIfThere(join(dataDir, "standby.signal"));
  await syncPath(dataDir);
  try {
    if (!/^shut down/.test(state.controlState)) await recover(context, options);
    const trial = await dryRun(context, options, state.segmentBytes);
    if (trial.code !== 0) {
      return { kind: "failed", why: faultLines(trial.said) };
    }
    if (/no rewind required/.test(trial.said)) return notBelieved();
    return await change(context, options, state.segmentBytes);
  } finally {
    await writeClosedFiles(context, dataDir);
    await writeStandbySignal(dataDir);
  }
}

/** Each try fetches twice as many segments as the last. */
const MAX_DRY_RUNS = 16;

/** pg_rewind reads backwards to the last checkpoint before the fork. WAL that it misses comes from the archive (R41). */
async function dryRun(
  context: InstanceContext,
  options: RewindOptions,
  segmentBytes: number,
): Promise<{ code: number; said: string }> {
  let formerName = "";
  for (let tries = 0;; tries++) {
    const result = await run(context, options, ["--dry-run"]);
    const [, name] =
      /could not open file ".*pg_wal\/([0-9A-F]{24})"/.exec(result.said) ?? [];
    if (!name || name === formerName || tries === MAX_DRY_RUNS) return result;
    formerName = name;
    const missing = segmentOfName(name, segmentBytes);
    for (let back = 0; back < 2 ** tries && back < missing; back++) {
      if (!await options.restoreWal?.((missing - back) * segmentBytes)) break;
    }
  }
}

/**
 * Runs crash recovery first. pg_rewind would do that itself, but then no dry run is possible and any failure would
 * leave the marker.
 */
async function recover(
  context: InstanceContext,
  options: RewindOptions,
): Promise<void> {
  const { binaries } = context.options;
  await runCommand(
    join(binaries.dir, "postgres"),
    ["--single", "-D", context.dataDir, "template1"],
    { clock: context.clock, timeoutMs: options.timeoutMs },
  );
}

function notBelieved(): RewindResult {
  return {
    kind: "failed",
    why:
      "pg_rewind found nothing to rewind although the data has diverged: a clone is needed",
  };
}

/**
 * pg_rewind keeps the old timeline's segment at the fork, with the records that it has just undone. If the source has
 * removed the new timeline's file of that segment, recovery would fall back on the old one, and replay them (T42).
 * Returns false if the fork is not known.
 */
async function eraseDivergedWal(
  dataDir: string,
  said: string,
  segmentBytes: number,
): Promise<boolean> {
  const [, at = "", timeline] =
    /diverged at WAL location (\S+) on timeline (\d+)/.exec(said) ?? [];
  const forkLsn = parseLsn(at);
  if (forkLsn === null) return false;
  const segment = segmentOf(forkLsn, segmentBytes);
  const first = walSegmentName(Number(timeline), segment, segmentBytes);
  const ofTimeline = new RegExp(`^${first.slice(0, 8)}[0-9A-F]{16}$`);
  for (const name of await listWalFiles(dataDir, ofTimeline)) {
    if (name < first) continue;
    const path = join(dataDir, "pg_wal", name);
    await Deno.truncate(path, name === first ? forkLsn % segmentBytes : 0);
    await Deno.truncate(path, segmentBytes);
    await syncPath(path);
  }
  return true;
}

async function change(
  context: InstanceContext,
  options: RewindOptions,
  segmentBytes: number,
): Promise<RewindResult> {
  const { dataDir } = context;
  const marker = rewindMarker(dataDir);
  const control = await Deno.readFile(join(dataDir, "global", "pg_control"));
  await writeDurably(marker, control);
  const { code, said } = await run(context, options, []);
  if (code !== 0) return { kind: "failed", why: faultLines(said) };
  const isNeeded = !/no rewind required/.test(said);
  if (isNeeded && !await eraseDivergedWal(dataDir, said, segmentBytes)) {
    return { kind: "failed", why: "pg_rewind did not say where the WAL forks" };
  }
  await writeClosedFiles(context, dataDir);
  await writeStandbySignal(dataDir);
  await removeIfThere(marker);
  await syncPath(join(dataDir, ".."));
  return isNeeded ? { kind: "done" } : notBelieved();
}
