import { pollUntil } from "../../base/mod.ts";
import {
  beginListingUnlogged,
  forgetBarrier,
  type WithBarrier,
  type WithUnlogged,
} from "./latest_view.ts";
import { forgetPostgres, type WithPostgres } from "./observe_postgres.ts";
import { forgetReplay } from "./observe_standby.ts";
import { forgetProbe } from "./probing.ts";
import { repeatOverdueReport, reportServerStop } from "./report.ts";
import {
  recordDrift,
  recordRendered,
  setMayHaveBeenEmpty,
} from "./server_files.ts";

/** How long a standby's stop waits for the routers. A container gets ten seconds for all of its stop. */
const HOLD_TIMEOUT_MS = 6000;
const HOLD_POLL_MS = 5;
/** The report carries the progress of this node's own router. */
const HOLD_REPORT_MS = 50;

/** The parts of the state that a stop of PostgreSQL resets. */
export type WithRunningServer = WithBarrier & WithPostgres & WithUnlogged;

/** Ends PostgreSQL with all of its processes (R23); the guard has nothing left to watch. */
export async function stopServer(
  agent: WithRunningServer,
  mode: "fast" | "immediate",
  why: string,
): Promise<void> {
  const { instance, log, ports } = agent.options;
  const wasPrimary = agent.observed.view?.server.kind === "primary";
  if (mode === "fast") await awaitHeldReaders(agent);
  log("info", `Stopping PostgreSQL (${mode}): ${why}`);
  await instance.stop(mode, {
    skipsArchiver: ports.state().phase.kind === "sealing" &&
      ports.keepsUnarchivedWal(),
    ends: agent.postgres.logical.slotReaderPids,
  });
  forgetServer(agent);
  if (wasPrimary && mode === "fast") beginListingUnlogged(agent);
}

/** Before an open standby stops on purpose, the routers hold its sessions (R36). A failover ends the wait. */
export async function awaitHeldReaders(
  agent: WithRunningServer,
): Promise<void> {
  const { observed: { view }, options: { ports, clock } } = agent;
  const isOpen = (): boolean => ports.state().phase.kind === "open";
  if (view?.server.kind !== "standby" || view.rendered.hba !== "open") return;
  if (!isOpen() || !ports.hasLeader() || ports.isRemoved()) return;
  const sinceMs = clock.nowMs();
  reportServerStop(agent, true);
  await pollUntil(() => {
    repeatOverdueReport(agent, HOLD_REPORT_MS);
    return !isOpen() || ports.areSessionsHeld(clock.nowMs() - sinceMs) || null;
  }, { clock, timeoutMs: HOLD_TIMEOUT_MS, everyMs: HOLD_POLL_MS });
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
  reportServerStop(agent, false);
}
