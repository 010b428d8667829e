import { messageOf } from "../../base/mod.ts";
import { type ConfigVersion, newestConfig } from "../cluster/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { saveProvenConfig } from "./proven_config_store.ts";

/** How long a question about the configuration may take. */
const ASK_TIMEOUT_MS = 2000;

/** The interval between checks while a standby waits for its primary to lower a setting. */
const NOTE_INTERVAL_MS = 1000;

/** Writes the cluster's configuration to the server's files, and reloads a running server. */
export async function reconcileConfig(agent: AgentState): Promise<void> {
  const newest = newestConfig(agent.options.ports.state());
  if (!newest || agent.job !== null) return;
  if (agent.view?.data.kind !== "present") return;
  if (newest.version !== agent.config.version) await take(agent, newest);
  if (isNoteDue(agent)) await refreshConfigStatus(agent);
}

async function take(agent: AgentState, newest: ConfigVersion): Promise<void> {
  const { instance, log } = agent.options;
  if (agent.config.version === 0) warnOfFile(agent, newest);
  const changed = await instance.configure(parametersOf(newest));
  agent.config = {
    ...agent.config,
    version: newest.version,
    fault: null,
    mustNote: true,
    notedAtMs: -Infinity,
  };
  if (!isUp(agent) || !changed) return;
  await instance.reload();
  log("info", `Configuration ${newest.version} is in force`);
}

function isUp({ view }: AgentState): boolean {
  return view?.server.kind === "primary" || view?.server.kind === "standby";
}

function isNoteDue(agent: AgentState): boolean {
  const { mustNote, pendingPrimary, notedAtMs } = agent.config;
  const sinceMs = agent.options.clock.nowMs() - notedAtMs;
  return isUp(agent) && (mustNote || pendingPrimary.length > 0) &&
    sinceMs >= NOTE_INTERVAL_MS;
}

/** Warns if the node's file differs from the cluster's parameters: the file applies only at bootstrap. */
function warnOfFile(
  { options: { parameters, log } }: AgentState,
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
export async function configureStart(agent: AgentState): Promise<void> {
  const newest = newestConfig(agent.options.ports.state());
  if (!newest || newest.version === agent.config.version) return;
  await agent.options.instance.configure(parametersOf(newest));
  agent.config = { ...agent.config, version: newest.version, fault: null };
}

/** Queries which settings are pending or were rejected. */
export async function refreshConfigStatus(agent: AgentState): Promise<void> {
  const { instance, log, clock } = agent.options;
  const before = agent.config;
  agent.config = { ...before, notedAtMs: clock.nowMs() };
  try {
    const seen = await instance.viewConfiguration({
      timeoutMs: ASK_TIMEOUT_MS,
    });
    const { pendingRestart, pendingPrimary } = seen;
    const fault = seen.fault ?? agent.config.fault;
    const mustNote = false;
    agent.config = {
      ...agent.config,
      pendingRestart,
      pendingPrimary,
      mustNote,
      fault,
    };
    const names = pendingRestart.join(", ");
    if (names === "" || names === before.pendingRestart.join(", ")) return;
    log("info", `These wait for a restart: ${names}`);
  } catch (error) {
    log("info", `Its settings could not be looked at: ${messageOf(error)}`);
  }
}

/** Resets the configuration status after a start. */
export function resetConfigStatus(agent: AgentState): void {
  agent.config = {
    ...agent.config,
    pendingRestart: [],
    pendingPrimary: [],
    mustNote: true,
    notedAtMs: -Infinity,
  };
}

/** Saves the version that PostgreSQL has started with as the new fallback. */
export async function proveConfiguration(agent: AgentState): Promise<void> {
  const { ports, directory } = agent.options;
  const { config } = agent;
  const version = ports.state().configs.find((one) =>
    one.version === config.version
  );
  resetConfigStatus(agent);
  if (!version || config.fault !== null) return;
  if (config.proven?.version === version.version) return;
  const proven = { version: version.version, parameters: version.parameters };
  await saveProvenConfig(directory, proven);
  agent.config = { ...agent.config, proven };
}

/**
 * After a failed start, reverts to the last working parameters, so that a bad value costs a restart and not the node.
 * Returns whether there was a fallback.
 */
export async function revertToProvenConfig(
  agent: AgentState,
  why: string,
): Promise<boolean> {
  const { proven, version, fault } = agent.config;
  if (!proven || proven.version === version || fault !== null) return false;
  const { instance, log } = agent.options;
  await instance.configure(new Map(Object.entries(proven.parameters)));
  const told =
    `PostgreSQL does not start with configuration ${version} and has that of ${proven.version}: ${why}`;
  agent.config = { ...agent.config, fault: told };
  log("warning", told);
  return true;
}

function parametersOf({ parameters }: ConfigVersion): Map<string, string> {
  return new Map(Object.entries(parameters));
}
