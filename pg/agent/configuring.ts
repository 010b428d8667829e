import { messageOf } from "../../base/mod.ts";
import { type ConfigVersion, newestConfig } from "../cluster/mod.ts";
import type { WithJobs } from "./job_runner.ts";
import { isServerAnswering, isServerUp } from "./latest_view.ts";
import { updateServerFiles, type WithFiles } from "./server_files.ts";
import { type ProvenConfig, saveProvenConfig } from "./stores.ts";

/** How long a question about the configuration may take. */
const QUERY_TIMEOUT_MS = 2000;

/** The interval between checks while a standby waits for its primary to lower a setting. */
const STATUS_INTERVAL_MS = 1000;

/** How far the local PostgreSQL has applied the cluster's parameters. */
export interface WithConfig extends WithFiles, WithJobs {
  readonly config: {
    /** The version last written for the server; 0 for this node's own file. */
    version: number;
    /** The fallback: the parameters of the last successful start; null if unknown. */
    proven: ProvenConfig | null;
    /** Whether PostgreSQL was started and has not responded yet. */
    isStartPending: boolean;
    /** Settings that wait for a restart. */
    pendingRestart: readonly string[];
    /** Settings that the primary must lower first (T30). */
    pendingPrimary: readonly string[];
    /** Whether the pending settings must be queried again. */
    isStatusStale: boolean;
    queriedAtMs: number;
    /** Why this node does not have the version; null when it has. */
    fault: string | null;
  };
}

/** Creates `agent.config`. */
export function createConfigPart(
  proven: ProvenConfig | null,
): WithConfig["config"] {
  return {
    version: 0,
    proven,
    isStartPending: false,
    pendingRestart: [],
    pendingPrimary: [],
    isStatusStale: true,
    queriedAtMs: -Infinity,
    fault: null,
  };
}

/** Writes the cluster's configuration to the server's files, and reloads a running server. */
export async function reconcileConfig(agent: WithConfig): Promise<void> {
  const newest = newestConfig(agent.options.ports.state());
  if (!newest || agent.jobs.running !== null) return;
  if (agent.observed.view?.data.kind !== "present") return;
  if (isServerUp(agent) && !isServerAnswering(agent)) return;
  if (newest.version !== agent.config.version) {
    await applyVersion(agent, newest);
  }
  if (isStatusDue(agent)) await refreshConfigStatus(agent);
}

async function applyVersion(
  agent: WithConfig,
  newest: ConfigVersion,
): Promise<void> {
  const { instance, log } = agent.options;
  if (agent.config.version === 0) warnOfFile(agent, newest);
  const changed = await instance.configure(parametersOf(newest));
  agent.config.version = newest.version;
  agent.config.fault = null;
  agent.config.isStatusStale = true;
  agent.config.queriedAtMs = -Infinity;
  if (!isServerUp(agent)) return;
  // Some owned settings follow from the configuration.
  const isRendered = agent.files.password !== null &&
    await updateServerFiles(agent, {});
  if (!changed && !isRendered) return;
  await instance.reload();
  log("info", `Configuration ${newest.version} is in force`);
}

function isStatusDue(agent: WithConfig): boolean {
  const { isStatusStale, pendingPrimary, queriedAtMs } = agent.config;
  const sinceMs = agent.options.clock.nowMs() - queriedAtMs;
  return isServerAnswering(agent) &&
    (isStatusStale || pendingPrimary.length > 0) &&
    sinceMs >= STATUS_INTERVAL_MS;
}

/** Warns if the node's file differs from the cluster's parameters: the file applies only at bootstrap. */
function warnOfFile(
  { options: { parameters, log } }: WithConfig,
  { parameters: inForce }: ConfigVersion,
): void {
  const names = [...parameters]
    .filter(([name, value]) => inForce[name.toLowerCase()] !== value)
    .map(([name]) => name);
  if (names.length === 0) return;
  log(
    "warning",
    `[postgresql.parameters] differs from the cluster's configuration, which counts: ${
      names.join(", ")
    }; see pgraft ctl config show`,
  );
}

/** Writes the current configuration version before a start. */
export async function configureStart(agent: WithConfig): Promise<void> {
  const newest = newestConfig(agent.options.ports.state());
  if (!newest || newest.version === agent.config.version) return;
  await agent.options.instance.configure(parametersOf(newest));
  agent.config.version = newest.version;
  agent.config.fault = null;
}

/** Queries which settings are pending or were rejected. */
export async function refreshConfigStatus(agent: WithConfig): Promise<void> {
  const { instance, log, clock } = agent.options;
  const before = agent.config.pendingRestart.join(", ");
  agent.config.queriedAtMs = clock.nowMs();
  try {
    const seen = await instance.viewConfiguration({
      timeoutMs: QUERY_TIMEOUT_MS,
    });
    const { pendingRestart, pendingPrimary } = seen;
    const fault = seen.fault ?? agent.config.fault;
    agent.config.pendingRestart = pendingRestart;
    agent.config.pendingPrimary = pendingPrimary;
    agent.config.isStatusStale = false;
    agent.config.fault = fault;
    const names = pendingRestart.join(", ");
    if (names === "" || names === before) return;
    log("info", `Settings that wait for a restart: ${names}`);
  } catch (error) {
    log("info", `Could not query PostgreSQL's settings: ${messageOf(error)}`);
  }
}

/** Resets the configuration status after a start. */
export function resetConfigStatus(agent: WithConfig): void {
  agent.config.pendingRestart = [];
  agent.config.pendingPrimary = [];
  agent.config.isStatusStale = true;
  agent.config.queriedAtMs = -Infinity;
}

/** Saves the version that PostgreSQL has started with as the new fallback. */
export async function proveConfiguration(agent: WithConfig): Promise<void> {
  const { ports, directory } = agent.options;
  const { config } = agent;
  config.isStartPending = false;
  const version = ports.state().configs.find((one) =>
    one.version === config.version
  );
  resetConfigStatus(agent);
  if (!version || config.fault !== null) return;
  if (config.proven?.version === version.version) return;
  const proven = { version: version.version, parameters: version.parameters };
  await saveProvenConfig(directory, proven);
  agent.config.proven = proven;
}

/**
 * After a failed start, reverts to the last working parameters, so that a bad value costs a restart and not the node.
 * Returns whether there was a fallback.
 */
export async function revertToProvenConfig(
  agent: WithConfig,
  why: string,
): Promise<boolean> {
  const { proven, version, fault } = agent.config;
  if (!proven || proven.version === version || fault !== null) return false;
  const { instance, log } = agent.options;
  await instance.configure(new Map(Object.entries(proven.parameters)));
  const message =
    `PostgreSQL does not start with configuration ${version} and has that of ${proven.version}: ${why}`;
  agent.config.fault = message;
  log("warning", message);
  return true;
}

function parametersOf({ parameters }: ConfigVersion): Map<string, string> {
  return new Map(Object.entries(parameters));
}

/** Records that PostgreSQL is starting with the written version. */
export function markStartPending({ config }: WithConfig): void {
  config.isStartPending = true;
}

/** Records why the written version is not in force. */
export function recordConfigFault({ config }: WithConfig, fault: string): void {
  config.fault = fault;
}
