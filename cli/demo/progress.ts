/**
 * Prints the state of the nodes while the demo starts, which can take minutes on a slow machine.
 *
 * @module
 */
import { pause, systemClock } from "../../base/mod.ts";
import type { ClusterJson } from "../../server/status/schemas.ts";
import type { PrintLine } from "../lab/cluster.ts";
import type { DemoCluster } from "./cluster.ts";

const PROGRESS_INTERVAL_MS = 5_000;

function describeProgress(view: ClusterJson | null): string {
  if (view === null) return "waiting for the nodes to respond";
  if (!view.has_quorum) return "electing a leader";
  return view.members.map(({ id, state }) => `node${id} ${state ?? "unknown"}`).join(", ");
}

/** Prints one line per interval, until the result is disposed of. */
export function printProgress(
  cluster: Pick<DemoCluster, "view">,
  printLine: PrintLine,
  intervalMs = PROGRESS_INTERVAL_MS,
): AsyncDisposable {
  const stop = new AbortController();
  async function run(): Promise<void> {
    while (true) {
      await pause(systemClock(), intervalMs, stop.signal);
      if (stop.signal.aborted) return;
      await printLine(`Still starting: ${describeProgress(await cluster.view())} (press Ctrl-C to cancel)`);
    }
  }
  const running = run();
  return {
    [Symbol.asyncDispose]: async () => {
      stop.abort();
      await running;
    },
  };
}
