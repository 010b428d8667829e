import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import type { Epoch } from "../cluster/mod.ts";
import {
  type DurableState,
  EMPTY_DURABLE_STATE,
  patchDurableState,
} from "../policy/mod.ts";
import type { AgentContext } from "./agent_context.ts";

const FILE = "agent.json";

/** The state that survives a restart. */
export interface WithDurable extends AgentContext {
  readonly durable: {
    saved: DurableState;
    /** Resolves when the pending save is done. */
    saving: Promise<void>;
  };
}

/** Creates `agent.durable`. */
export function createDurablePart(saved: DurableState): WithDurable["durable"] {
  return { saved, saving: Promise.resolve() };
}

/** Reads the agent's durable state. */
export async function loadDurableState(
  directory: string,
): Promise<DurableState> {
  const text = await readTextFileIfExists(join(directory, FILE));
  return text === null ? EMPTY_DURABLE_STATE : JSON.parse(text);
}

/**
 * Whether an agent has managed the data directory before, so that its content is pgraft's.
 *
 * @param directory The directory of the agent's durable state.
 */
export async function isManaged(directory: string): Promise<boolean> {
  const { incarnation, founding, pledge, adopted } = await loadDurableState(
    directory,
  );
  return incarnation !== null || founding > 0 || pledge > 0 || adopted !== "";
}

/** Writes the durable state with fsync, because the next action depends on it (R12, R15). */
export async function saveDurableState(
  directory: string,
  saved: DurableState,
): Promise<void> {
  await writePrivateFile(join(directory, FILE), `${JSON.stringify(saved)}\n`);
}

/** Updates the durable state. Call it before acting on the change. */
export async function updateDurableState(
  agent: WithDurable,
  patch: Partial<DurableState>,
): Promise<void> {
  // One after the other: a job and the loop both save, and neither may undo the other's.
  const saving = agent.durable.saving.then(async () => {
    const saved = patchDurableState(agent.durable.saved, patch);
    await saveDurableState(agent.options.directory, saved);
    agent.durable.saved = saved;
  });
  agent.durable.saving = saving.catch(() => {});
  await saving;
}

/** Saves the data's epoch before any WAL of that epoch is written. */
export async function recordDataEpoch(
  agent: WithDurable,
  epoch: Epoch,
): Promise<void> {
  await updateDurableState(agent, {
    epoch,
    pledge: Math.max(agent.durable.saved.pledge, epoch),
  });
}
