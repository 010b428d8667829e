/**
 * The life cycle of the demo: starts its cluster, runs one of its two modes, and removes all processes and files,
 * also after an error or Ctrl-C.
 *
 * @module
 */
import { tmpdir } from "node:os";
import { messageOf, nullIfSystemError } from "../../base/mod.ts";
import { formatData } from "../ctl/output.ts";
import { EXIT } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { formatLines } from "../framework/text.ts";
import { findLabPostgres, formatStopwatch, type LabOptions } from "../lab/cluster.ts";
import { createLabDirectory, removeLabDirectory, removeStaleDirectories } from "../lab/directory.ts";
import { processesUsing, signalAll } from "../lab/processes.ts";
import { StopListener } from "../lab/stop_listener.ts";
import { checkDemo, printReport } from "./check.ts";
import { Demo } from "./demo.ts";
import { LiveDemo } from "./live.ts";

/** With a longer temporary directory, the paths of the nodes' sockets would exceed the kernel's limit. */
const MAX_TMPDIR_BYTES = 47;
const CLEANED_UP = "Everything is stopped, and nothing is left behind";

/** Starts a demo, calls `run`, and always cleans up afterwards. */
async function withDemo<T>(
  options: LabOptions,
  { signal, hurry }: StopListener,
  run: (demo: Demo) => Promise<T>,
): Promise<T> {
  const { say } = options;
  using portReservations = new DisposableStack();
  await using stack = new AsyncDisposableStack();

  const fits = new TextEncoder().encode(await Deno.realPath(tmpdir())).length <= MAX_TMPDIR_BYTES;
  const root = await createLabDirectory("pgraft-demo-", fits ? tmpdir() : "/tmp");
  stack.defer(() => removeLabDirectory(root).catch((error) => say(messageOf(error))));
  hurry.addEventListener("abort", () => signalAll(() => processesUsing(root), "SIGKILL"));

  for (const stale of await removeStaleDirectories(root)) {
    await say(`Cleared away ${stale}, left by a demo that was killed`);
  }

  const demo = new Demo(root, await findLabPostgres(root, options), signal, portReservations);
  signal.throwIfAborted();
  stack.defer(() => demo.stop(say));
  await demo.start(say);
  return await run(demo);
}

/** Runs `pgraft demo`, and returns the exit code. */
export async function runDemo(
  { check, json, major }: { readonly check: boolean; readonly json: boolean; readonly major: number | null },
  io: Io,
): Promise<number> {
  const startedMs = performance.now();
  using stop = new StopListener();
  // Progress goes to standard error, the report to standard output. Write errors are ignored, so that the demo still
  // cleans up after its terminal was closed.
  const say = async (line: string): Promise<void> => {
    await io.err(formatLines(`${formatStopwatch(startedMs)}  ${line}`)).catch(nullIfSystemError);
  };

  try {
    const report = await withDemo(
      { major, say },
      stop,
      async (demo) => check ? await checkDemo(demo, startedMs, say) : await new LiveDemo(demo, io).run(),
    );
    if (!report) await say(CLEANED_UP);
    if (stop.failure) throw stop.failure;
    if (report) return await printReport(report, { json }, io);
    return stop.signal.aborted ? EXIT.interrupted : EXIT.ok;
  } catch (error) {
    if (stop.isInterrupted) {
      await say(CLEANED_UP);
      return EXIT.interrupted;
    }
    if (json) await io.out(await formatData("json", { ok: false, problems: [messageOf(stop.failure ?? error)] }));
    else await io.err(stop.explain(error));
    return EXIT.failure;
  }
}
