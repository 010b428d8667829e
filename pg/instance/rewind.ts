import { join } from "node:path";
import {
  type HostPort,
  messageOf,
  removeIfThere,
  syncPath,
} from "../../base/mod.ts";
import { checkStopped } from "./clone.ts";
import { faultLines } from "./faults.ts";
import { writeDurably } from "./files.ts";
import { inspectDataDir, rewindMarker } from "./inspect.ts";
import type { InstanceContext } from "./instance_context.ts";
import type { ReplicationLogin } from "./login_types.ts";
import { removeStaleFiles } from "./postmaster.ts";
import { runCommand } from "./processes.ts";
import {
  writeClosedFiles,
  writePassFile,
  writeStandbySignal,
} from "./render.ts";
import { conninfo, upstreamConninfo } from "./settings.ts";
import type { PresentData, RewindResult } from "./types.ts";

/** How to rewind. */
export interface RewindOptions extends ReplicationLogin {
  /** The source server. It must have run a checkpoint since its promotion (T17). */
  readonly source: HostPort;
  /** When to give up. */
  readonly timeoutMs: number;
  /** Gives up when aborted. */
  readonly signal?: AbortSignal;
}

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
  await writePassFile(context, options);
  // T18: pg_rewind refuses a directory with a signal file where it must recover it first.
  await removeIfThere(join(dataDir, "standby.signal"));
  await syncPath(dataDir);
  try {
    if (!/^shut down/.test(state.controlState)) await recover(context, options);
    const trial = await run(context, options, ["--dry-run"]);
    if (trial.code !== 0) {
      return { kind: "failed", why: faultLines(trial.said) };
    }
    if (/no rewind required/.test(trial.said)) return notBelieved();
    return await change(context, options);
  } finally {
    await writeClosedFiles(context, dataDir);
    await writeStandbySignal(dataDir);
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

async function change(
  context: InstanceContext,
  options: RewindOptions,
): Promise<RewindResult> {
  const { dataDir } = context;
  const marker = rewindMarker(dataDir);
  const control = await Deno.readFile(join(dataDir, "global", "pg_control"));
  await writeDurably(marker, control);
  const { code, said } = await run(context, options, []);
  if (code !== 0) return { kind: "failed", why: faultLines(said) };
  const isNeeded = !/no rewind required/.test(said);
  await writeClosedFiles(context, dataDir);
  await writeStandbySignal(dataDir);
  await removeIfThere(marker);
  await syncPath(join(dataDir, ".."));
  return isNeeded ? { kind: "done" } : notBelieved();
}
