import type { ClusterCommand, Timeline } from "../cluster/mod.ts";
import type { Step } from "../policy/mod.ts";
import type { Body } from "./agent_state.ts";
import {
  announceFounding,
  announceOpening,
  announcePromotion,
} from "./announce.ts";
import {
  beginAdopt,
  beginClone,
  beginInitialize,
  beginRewind,
} from "./jobs.ts";
import { look } from "./observe_node.ts";
import {
  own,
  passBarrier,
  promote,
  retireRules,
  setLogins,
  setRule,
  setSlots,
} from "./primary_steps.ts";
import {
  catchUp,
  closeServer,
  cutUpstream,
  finishReplay,
  follow,
  moveAside,
  openServer,
  pledge,
  recoverFrom,
  startServer,
  stopServer,
} from "./standby_steps.ts";
import { beginCheckpoint } from "./switchover_checkpoint.ts";

/**
 * Executes one step. An exception means that the step failed: the agent observes again, then retries or plans another
 * step.
 */
export async function act(body: Body, step: Step): Promise<void> {
  switch (step.kind) {
    case "idle":
    case "await_leave":
    case "await_checkpoint":
      return;
    case "pledge":
      return await pledge(body, step.epoch);
    case "initialize":
      return beginInitialize(body, step.attempt);
    case "adopt":
      return beginAdopt(body, step.attempt);
    case "propose":
      return await propose(body, step.command);
    case "announce_founding":
      return await announceFounding(body, step.attempt);
    case "move_aside":
      return await moveAside(body, step.why);
    case "stop":
      return await stopServer(body, step.mode, step.why);
    case "start":
      return await startServer(body);
    case "cut_upstream":
      return await cutUpstream(body);
    case "follow":
      return await follow(body, step.epoch, step.upstream);
    case "recover_from":
      return await recoverFrom(body, step.epoch, step.upstream);
    case "catch_up":
      return await catchUp(body, step);
    case "close":
      return await closeServer(body);
    case "open":
      return await openServer(body);
    default:
      return await actOnReign(body, step);
  }
}

type ReignStep = Extract<
  Step,
  {
    kind:
      | "set_rule"
      | "set_slots"
      | "set_logins"
      | "finish_replay"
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

async function actOnReign(body: Body, step: ReignStep): Promise<void> {
  switch (step.kind) {
    case "set_rule":
      return await setRule(body, step.rule);
    case "set_slots":
      return await setSlots(body, step.wanted);
    case "set_logins":
      return await setLogins(body, step);
    case "finish_replay":
      return await finishReplay(body);
    case "own":
      return await own(body, step.epoch);
    case "promote":
      return await promoteAndTell(body, step.timeline);
    case "announce_promotion":
      return await announcePromotion(body, step.epoch, step.timeline);
    case "barrier":
      return await passBarrier(body, step.rule, step.seeWaiting);
    case "announce_opening":
      return await announceOpening(body, step.epoch, step.rule);
    case "retire_rules":
      return await retireRules(body, step);
    case "checkpoint":
      return beginCheckpoint(body, step.handover);
    case "rewind":
      return beginRewind(body, step);
    case "clone":
      return beginClone(body, step);
  }
}

/** Promotes, and announces the promotion without waiting for the next observation. */
async function promoteAndTell(body: Body, timeline: Timeline): Promise<void> {
  await promote(body, timeline);
  await Promise.all([
    announcePromotion(body, body.saved.epoch, timeline),
    look(body),
  ]);
}

async function propose(body: Body, command: ClusterCommand): Promise<void> {
  const result = await body.options.ports.propose(command);
  if (result.kind === "refused") {
    throw new Error(`The cluster refused "${command.type}": ${result.why}`);
  }
}
