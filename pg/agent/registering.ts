import { delayToNextTick, messageOf, pause } from "../../base/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { rotatePassword } from "./password_file.ts";

/** The interval between checks that the registration is current. */
const REGISTER_INTERVAL_MS = 500;

/** Keeps the member and its address registered, and reports that its agent is back (R8). */
export async function keepRegistered(agent: AgentState): Promise<void> {
  const { options, stopping } = agent;
  const { clock, log } = options;
  while (!stopping.signal.aborted) {
    try {
      if (agent.contact.isConfirmed) await registerOnce(agent);
    } catch (error) {
      log("info", `Could not register yet: ${messageOf(error)}`);
    }
    const delayMs = delayToNextTick(clock.nowMs(), REGISTER_INTERVAL_MS);
    await pause(clock, delayMs, stopping.signal);
  }
}

async function registerOnce(agent: AgentState): Promise<void> {
  const { id, address, version, mode, ports } = agent.options;
  const known = ports.state().members.get(id);
  const { host, port } = address;
  const { verifier } = agent.password.current;
  const isKnown = known?.host === host && known.port === port &&
    known.version === version &&
    known.verifier === verifier;
  const command = { type: "register", id, host, port, version, mode } as const;
  if (agent.password.mustRotate) {
    await rotatePassword(
      agent,
      (verifier) => ports.propose({ ...command, verifier }),
    );
    agent.waker.wake();
  } else if (!isKnown) {
    await ports.propose({ ...command, verifier });
  } else if (known.away && !agent.stopping.signal.aborted) {
    await reportAgentStopped(agent, false);
  }
}

/** Reports to the cluster whether PostgreSQL runs without its agent on purpose. */
export async function reportAgentStopped(
  agent: AgentState,
  away: boolean,
): Promise<void> {
  const { id, ports } = agent.options;
  await ports.propose({ type: "away", id, away });
}
