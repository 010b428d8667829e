import { forgetBarrier, type WithBarrier } from "./barrier.ts";
import { forgetPostgres, type WithPostgres } from "./observe_postgres.ts";
import { forgetReplay } from "./observe_standby.ts";
import { forgetProbe } from "./probing.ts";
import {
  recordDrift,
  recordRendered,
  setMayHaveBeenEmpty,
} from "./server_files.ts";

/** The parts of the state that a stop of PostgreSQL resets. */
export type WithRunningServer = WithBarrier & WithPostgres;

/** Ends PostgreSQL with all of its processes (R23); the guard has nothing left to watch. */
export async function stopServer(
  agent: WithRunningServer,
  mode: "fast" | "immediate",
  why: string,
): Promise<void> {
  const { instance, log, ports } = agent.options;
  log("info", `Stopping PostgreSQL (${mode}): ${why}`);
  await instance.stop(mode, {
    skipsArchiver: ports.state().phase.kind === "sealing" &&
      ports.keepsUnarchivedWal(),
    ends: agent.postgres.logical.slotReaderPids,
  });
  forgetServer(agent);
}

/** Resets all state about the stopped server. */
export function forgetServer(agent: WithRunningServer): void {
  recordRendered(agent, { hba: null, rule: null, upstream: null });
  setMayHaveBeenEmpty(agent, true);
  recordDrift(agent, [], 0);
  forgetBarrier(agent);
  forgetPostgres(agent);
  forgetProbe(agent);
  forgetReplay(agent);
}
