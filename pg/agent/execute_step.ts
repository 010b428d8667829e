import type { ClusterCommand, Timeline } from "../cluster/mod.ts";
import type { AgentStep } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import {
  announceFounding,
  announceOpening,
  announcePromotion,
  tryBarrier,
} from "./announce.ts";
import { beginCheckpoint } from "./checkpoints.ts";
import { recordDataEpoch } from "./durable_state_store.ts";
import {
  beginAdopt,
  beginClone,
  beginInitialize,
  beginRewind,
} from "./jobs.ts";
import { observeNode } from "./observe_node.ts";
import {
  applySlots,
  applySyncRule,
  commitBarrier,
  promoteToTimeline,
  proposeRetireRules,
  setLogins,
} from "./primary_steps.ts";
import {
  catchUpFromSource,
  closeServer,
  cutUpstream,
  followUpstream,
  openServer,
  pledge,
  recoverFrom,
  setForeignDataAside,
  startClosedPrimary,
  startClosedStandby,
  unblockReplay,
} from "./standby_steps.ts";
import { stopServer } from "./stop_server.ts";
import { fetchWal } from "./wal_supply.ts";

/**
 * Executes one step. An exception means that the step failed: the agent observes again, then retries or plans another
 * step.
 */
export async function executeStep(
  agent: AgentState,
  step: AgentStep,
): Promise<void> {
  switch (step.kind) {
    case "idle":
    case "await_leave":
    case "await_checkpoint":
    case "keep":
      return;
    case "pledge":
      return await pledge(agent, step.epoch);
    case "initialize":
      return beginInitialize(agent, step.attempt);
    case "adopt":
      return beginAdopt(agent, step.attempt);
    case "propose":
      return await propose(agent, step.command);
    case "announce_founding":
      return await announceFounding(agent, step.attempt);
    case "move_aside":
      return await setForeignDataAside(agent, step.why);
    case "stop":
      return await stopServer(agent, step.mode, step.why);
    case "start":
      return await startClosedStandby(agent);
    case "start_primary":
      return await startClosedPrimary(agent, step.rule);
    case "cut_upstream":
      return await cutUpstream(agent, step.pledge);
    case "follow":
      return await followUpstream(agent, step.epoch, step.upstream);
    case "recover_from":
      return await recoverFrom(agent, step.epoch, step.upstream);
    case "catch_up":
      return await catchUpFromSource(agent, step);
    case "close":
      return await closeServer(agent);
    case "open":
      return await openServer(agent);
    default:
      return await executeEpochStep(agent, step);
  }
}

type EpochStep = Extract<
  AgentStep,
  {
    kind:
      | "set_rule"
      | "set_slots"
      | "set_logins"
      | "unblock_replay"
      | "fetch_wal"
      | "own"
      | "promote"
      | "announce_promotion"
      | "barrier"
      | "announce_opening"
      | "retire_rules"
      | "checkpoint"
      | "rewind"
      | "clone";
  }
>;

async function executeEpochStep(
  agent: AgentState,
  step: EpochStep,
): Promise<void> {
  switch (step.kind) {
    case "set_rule":
      return await applySyncRule(agent, step.rule);
    case "set_slots":
      return await applySlots(agent, step.wanted);
    case "set_logins":
      return await setLogins(agent, step);
    case "unblock_replay":
      return await unblockReplay(agent);
    case "fetch_wal":
      return await fetchWal(agent, step);
    case "own":
      return await recordDataEpoch(agent, step.epoch);
    case "promote":
      return await promoteAndAnnounce(agent, step.timeline);
    case "announce_promotion":
      return await announcePromotion(agent, step.epoch, step.timeline);
    case "barrier":
      return await commitBarrier(agent, step.rule, step.seeWaiting);
    case "announce_opening":
      return await announceOpening(agent, step.epoch, step.rule);
    case "retire_rules":
      return await proposeRetireRules(agent, step);
    case "checkpoint":
      return beginCheckpoint(agent, step.handover);
    case "rewind":
      return beginRewind(agent, step);
    case "clone":
      return beginClone(agent, step);
  }
}

/** Promotes, and announces the promotion without waiting for the next observation. */
async function promoteAndAnnounce(
  agent: AgentState,
  timeline: Timeline,
): Promise<void> {
  const promoted = promoteToTimeline(agent, timeline);
  const barrier = tryBarrier(agent, promoted);
  try {
    await promoted;
    await Promise.all([
      announcePromotion(agent, agent.durable.saved.epoch, timeline),
      observeNode(agent),
    ]);
  } finally {
    await barrier;
  }
}

async function propose(
  agent: AgentState,
  command: ClusterCommand,
): Promise<void> {
  const result = await agent.options.ports.propose(command);
  if (result.kind === "refused") {
    throw new Error(`The cluster refused "${command.type}": ${result.why}`);
  }
}
