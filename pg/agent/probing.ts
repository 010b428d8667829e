import { delayToNextTick, pause } from "../../base/mod.ts";
import type { AgentState } from "./agent_state.ts";

/** The interval of the write probe. Its WAL lets standbys treat silence as a failure (R7). */
const PROBE_INTERVAL_MS = 500;
/** How long a commit may take before the server counts as hung (R9). */
const PROBE_TIMEOUT_MS = 1200;

/** The running write probe. */
export interface Probing {
  stop(): Promise<void>;
}

/** Starts the write probe of a primary (R9). */
export function startProbing(agent: AgentState): Probing {
  const running = probeUntilStopped(agent);
  return { stop: () => running };
}

async function probeUntilStopped(agent: AgentState): Promise<void> {
  const { options: { clock }, stopping: { signal } } = agent;
  while (!signal.aborted) {
    if (agent.view?.server.kind === "primary") await probeOnce(agent);
    const delayMs = delayToNextTick(clock.nowMs(), PROBE_INTERVAL_MS);
    await pause(clock, delayMs, signal);
  }
}

async function probeOnce(agent: AgentState): Promise<void> {
  const { instance, clock } = agent.options;
  const { observations } = agent;
  const startedAtMs = clock.nowMs();
  // Allow more time on an overloaded machine.
  const timeoutMs = PROBE_TIMEOUT_MS + agent.lateness.worstMs;
  const result = await instance.probe({ timeoutMs });
  switch (result.kind) {
    case "ok":
      observations.probeLsn = result.lsn;
      observations.probedAtMs = startedAtMs;
      observations.failing = null;
      return;
    case "alive":
      // "Too many clients", a long checkpoint, standbys that are waited for: it lives (R9).
      observations.failing = /no space left|disk full/i.test(result.why)
        ? { reason: "disk_full", detail: result.why }
        : null;
      break;
    case "hung":
      observations.failing = { reason: "postmaster_hung", detail: result.why };
      break;
    case "refused":
    case "gone":
      break;
  }
  agent.waker.wake();
}
