import { messageOf, pause } from "../../base/mod.ts";
import type { Epoch } from "../cluster/mod.ts";
import { wantsCheckpoint } from "../policy/mod.ts";
import type { WithObserved } from "./latest_view.ts";
import type { WithDurable } from "./stores.ts";

/** How long the checkpoint after a promotion may take. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
/** How long a checkpoint before a switchover may take. */
const SWITCHOVER_TIMEOUT_MS = 120_000;

/** How long the clients that reconnect after an opening have the machine to themselves. */
const CLIENTS_FIRST_MS = 200;

/** The checkpoints after a promotion and before a switchover. */
export interface WithCheckpoints extends WithDurable, WithObserved {
  readonly checkpoints: {
    /** The epoch on whose timeline this primary has made a checkpoint. */
    epoch: Epoch;
    isRunningForEpoch: boolean;
    /** The last switchover whose checkpoint has finished. */
    doneSwitchover: number;
    /** The switchover whose checkpoint is running; 0 for none. */
    runningSwitchover: number;
  };
}

/** Creates `agent.checkpoints`. */
export function createCheckpointsPart(): WithCheckpoints["checkpoints"] {
  return {
    epoch: 0,
    isRunningForEpoch: false,
    doneSwitchover: 0,
    runningSwitchover: 0,
  };
}

/**
 * Runs the checkpoint before a switchover (R32) in the background. Meanwhile the loop may have to apply a sync rule
 * or fence the primary (R6, R28, R30).
 *
 * @param agent The agent of the primary.
 * @param handover Which switchover.
 */
export function beginCheckpoint(
  agent: WithCheckpoints,
  handover: number,
): void {
  agent.checkpoints.runningSwitchover = handover;
  const task = checkpoint(agent, handover)
    .catch((error) => cancelSwitchover(agent, handover, messageOf(error)))
    .catch((error) => agent.options.log("warning", messageOf(error)))
    .finally(() => {
      agent.checkpoints.runningSwitchover = 0;
      agent.waker.wake();
    });
  agent.tasks.own(task);
}

async function checkpoint(
  agent: WithCheckpoints,
  handover: number,
): Promise<void> {
  const timeoutMs = SWITCHOVER_TIMEOUT_MS;
  await agent.options.instance.checkpoint({ timeoutMs });
  agent.checkpoints.doneSwitchover = handover;
}

/** A switchover whose checkpoint fails is cancelled while the primary still serves. */
async function cancelSwitchover(
  { options: { ports, log }, durable: { saved } }: WithCheckpoints,
  handover: number,
  why: string,
): Promise<void> {
  log("warning", `Cancelling the switchover after a failed checkpoint: ${why}`);
  await ports.propose({
    type: "drop_handover",
    epoch: saved.epoch,
    number: handover,
  });
}

/** Makes the checkpoint that others need before they are rewound to this primary, beside all steps (T17). */
export function keepCheckpointed(agent: WithCheckpoints): void {
  const {
    options: { id, instance, ports, log, clock },
    durable: { saved },
    observed: { view },
  } = agent;
  if (agent.checkpoints.isRunningForEpoch || !view) return;
  const state = ports.state();
  const isAwaited = [...state.members.keys()].some((other) =>
    other !== id && ports.awaitsCheckpoint(other)
  );
  if (!wantsCheckpoint(state, view, isAwaited)) return;
  const { epoch } = saved;
  agent.checkpoints.isRunningForEpoch = true;
  const delayMs = state.phase.kind === "open" ? CLIENTS_FIRST_MS : 0;
  const task = pause(clock, delayMs, agent.stopping.signal)
    .then(() => instance.ensureCheckpoint({ timeoutMs: CHECKPOINT_TIMEOUT_MS }))
    .then(() => {
      agent.checkpoints.epoch = epoch;
      agent.waker.wake();
    })
    .catch((error) =>
      log(
        "info",
        `The checkpoint after the promotion failed and will be retried: ${
          messageOf(error)
        }`,
      )
    )
    .finally(() => {
      agent.checkpoints.isRunningForEpoch = false;
    });
  agent.tasks.own(task);
}
