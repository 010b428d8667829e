import { messageOf } from "../../base/mod.ts";
import {
  type ClusterState,
  NO_SLOT_SETTINGS,
  type SlotSettings,
} from "../cluster/mod.ts";
import {
  type LocalView,
  type SlotFacts,
  supersededSlots,
  unsettledSlots,
  wantedSlotSettings,
} from "../policy/mod.ts";
import {
  expireView,
  isServerAnswering,
  OBSERVE_TIMEOUT_MS,
} from "./latest_view.ts";
import type { WithPostgres } from "./observe_postgres.ts";
import { updateServerFiles } from "./server_files.ts";
import { noteValue, type Since } from "./timing.ts";

/** How long the agent hurries a copy. One that takes longer waits for its consumer. */
const HURRY_MS = 30_000;
/** The shortest interval between two tries to hurry. */
const HURRY_INTERVAL_MS = 400;

/** The progress of the copies of failover slots. */
export interface WithLogicalSlots extends WithPostgres {
  readonly logicalSlots: {
    /** The unsettled slots, and the switchover that waits for them. */
    unsettled: Since<string>;
    hurriedAtMs: number;
    /** The last logged error. */
    fault: string | null;
  };
}

/** Creates `agent.logicalSlots`. */
export function createLogicalSlotsPart(
  nowMs: number,
): WithLogicalSlots["logicalSlots"] {
  return {
    unsettled: { value: "", sinceMs: nowMs },
    hurriedAtMs: -Infinity,
    fault: null,
  };
}

/**
 * Keeps failover slots ready for a change of primary (R35). It runs before every step, so consumers wait for the
 * standbys of a new sync rule before its barrier. It never throws, because slots must not block a failover.
 */
export async function reconcileLogicalSlots(
  agent: WithLogicalSlots,
  view: LocalView,
): Promise<void> {
  if (!isServerAnswering(agent)) return;
  const { logicalSlots, options: { ports, log } } = agent;
  const state = ports.state();
  const facts: SlotFacts = {
    local: agent.postgres.logical.failoverSlots,
    written: agent.files.written.slots ?? NO_SLOT_SETTINGS,
    reportedBy: ports.logicalSlotsOf,
  };
  try {
    await endStoppedWorker(agent, facts.written);
    await dropSuperseded(agent, supersededSlots(state, view, facts));
    await apply(agent, facts.written, wantedSlotSettings(state, view, facts));
    await hurry(agent, state, view, unsettledSlots(state, view, facts));
    logicalSlots.fault = null;
  } catch (error) {
    const fault = messageOf(error);
    if (fault === logicalSlots.fault) return;
    logicalSlots.fault = fault;
    log("warning", `Logical slots may not survive a failover: ${fault}`);
  }
}

/** A worker that waits for a frozen primary ignores a reload, and a promotion waits for the worker. */
async function endStoppedWorker(
  { postgres: { logical: { slotSyncPid } }, options }: WithLogicalSlots,
  { syncs }: SlotSettings,
): Promise<void> {
  if (syncs || slotSyncPid === null) return;
  await options.instance.signalProcess(slotSyncPid, "SIGTERM");
}

async function dropSuperseded(
  agent: WithLogicalSlots,
  names: readonly string[],
): Promise<void> {
  const { instance, log } = agent.options;
  for (const name of names) {
    await instance.dropSlot(name);
    expireView(agent);
    log("info", `Dropped the logical slot ${name} of the former primary`);
  }
}

async function apply(
  agent: WithLogicalSlots,
  written: SlotSettings,
  wanted: SlotSettings,
): Promise<void> {
  const isSame = written.syncs === wanted.syncs &&
    written.sendsFeedback === wanted.sendsFeedback &&
    written.standbySlots === wanted.standbySlots;
  if (isSame) return;
  await updateServerFiles(agent, { slots: wanted });
  await agent.options.instance.reload({ settle: false });
}

/**
 * A new copy becomes usable when the consumer has confirmed a later list of running transactions. By itself the
 * primary writes one every 15 s, and the standby's worker sleeps for up to 30 s.
 */
async function hurry(
  { logicalSlots, postgres, options: { instance, clock } }: WithLogicalSlots,
  { phase }: ClusterState,
  { server }: LocalView,
  names: readonly string[],
): Promise<void> {
  const nowMs = clock.nowMs();
  const handover = phase.kind === "open" ? phase.handover?.number : null;
  const value = `${names.join(",")} ${handover}`;
  logicalSlots.unsettled = noteValue(logicalSlots.unsettled, value, nowMs);
  const isDue = nowMs - logicalSlots.unsettled.sinceMs < HURRY_MS &&
    nowMs - logicalSlots.hurriedAtMs >= HURRY_INTERVAL_MS;
  if (names.length === 0 || !isDue) return;
  logicalSlots.hurriedAtMs = nowMs;
  const { slotSyncPid } = postgres.logical;
  if (server.kind === "primary") {
    await instance.query("select pg_catalog.pg_log_standby_snapshot()", [], {
      timeoutMs: OBSERVE_TIMEOUT_MS,
    });
  } else if (slotSyncPid !== null) {
    await instance.signalProcess(slotSyncPid, "SIGHUP");
  }
}
