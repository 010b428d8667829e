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
import { checkDemo } from "./check.ts";
import { printReport } from "./check_report.ts";
import { DemoCluster } from "./cluster.ts";
import { CHECK_LIMITS, type Demo, INTERACTIVE_LIMITS, startDemo, type StartupLimits } from "./demo.ts";
import { LiveDemo } from "./live.ts";

/** With a longer temporary directory, the paths of the nodes' sockets would exceed the kernel's limit. */
const MAX_TMPDIR_BYTES = 47;
const CLEANED_UP = "Stopped all nodes and removed the demo's files";

async function shortTempDirectory(): Promise<string> {
  const pathBytes = new TextEncoder().encode(await Deno.realPath(tmpdir())).length;
  return pathBytes <= MAX_TMPDIR_BYTES ? tmpdir() : "/tmp";
}

/** Starts a demo, calls `run`, and always cleans up afterwards. */
async function withDemo<T>(
  options: LabOptions & { readonly limits: StartupLimits },
  { signal, forceSignal }: StopListener,
  run: (demo: Demo) => Promise<T>,
): Promise<T> {
  const { printLine, limits } = options;
  // Cleanup runs in reverse order: stop the client and the nodes, remove the directory, and release the ports last.
  using portReservations = new DisposableStack();
  await using stack = new AsyncDisposableStack();

  const root = await createLabDirectory("pgraft-demo-", await shortTempDirectory());
  stack.defer(() => removeLabDirectory(root).catch((error) => printLine(messageOf(error))));
  // A second Ctrl-C cuts the clean shutdown short.
  forceSignal.addEventListener("abort", () => signalAll(() => processesUsing(root), "SIGKILL"));

  for (const stale of await removeStaleDirectories(root)) {
    await printLine(`Removed ${stale}, left by a demo that was killed`);
  }

  const cluster = new DemoCluster(root, await findLabPostgres(root, options), signal, portReservations);
  signal.throwIfAborted();
  return await run(await startDemo(cluster, stack, printLine, limits));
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
  const printLine = async (line: string): Promise<void> => {
    await io.err(formatLines(`${formatStopwatch(startedMs)}  ${line}`)).catch(nullIfSystemError);
  };

  const options = { major, printLine, limits: check ? CHECK_LIMITS : INTERACTIVE_LIMITS };

  try {
    if (check) {
      const report = await withDemo(options, stop, (demo) => checkDemo(demo, startedMs, printLine));
      // An uncaught error in the background fails the run, even if the check has completed.
      if (stop.failure) throw stop.failure;
      return await printReport(report, { json }, io);
    }

    await withDemo(options, stop, (demo) => new LiveDemo(demo, io).run());
    await printLine(CLEANED_UP);
    if (stop.failure) throw stop.failure;
    return stop.signal.aborted ? EXIT.interrupted : EXIT.ok;
  } catch (error) {
    // Ctrl-C makes the pending wait throw, which is not a failure.
    if (stop.isInterrupted) {
      await printLine(CLEANED_UP);
      return EXIT.interrupted;
    }
    if (json) await io.out(await formatData("json", { ok: false, problems: [messageOf(stop.failure ?? error)] }));
    else await io.err(stop.explain(error));
    return EXIT.failure;
  }
}
