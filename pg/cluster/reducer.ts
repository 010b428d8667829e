import { applyConfigure } from "./apply_config.ts";
import {
  applyAttempt,
  applyBootstrap,
  applyCatchUp,
  applyUpgrade,
  appointFounder,
  cancelSwitchover,
  forceAttempt,
  grantEpoch,
  openEpoch,
  prepareSwitchover,
  recordPromotion,
} from "./apply_epoch.ts";
import {
  applyAssignTask,
  applyMaintenance,
  applyMode,
  applyPause,
  applyTags,
  completeTask,
  excludeMember,
  forgetMember,
  joinQuorum,
  markLeaving,
  recordDiscardedWal,
  registerCopy,
  registerMember,
  setAgentStopped,
} from "./apply_members.ts";
import { applyRetireRules, proposeRule, recordFlushed } from "./apply_rules.ts";
import type { ClusterCommand, CommandResult } from "./commands.ts";
import type { Transition } from "./transition.ts";
import type { ClusterState } from "./types.ts";

/** The state after a command, and the command's result. */
export interface AppliedClusterCommand {
  readonly state: ClusterState;
  readonly result: CommandResult;
}

/**
 * Applies a committed command. Every command is a compare-and-set: if it is based on an outdated state, it changes
 * nothing (R10).
 *
 * @param state The state before.
 * @param command The committed command.
 * @returns The new state and the result.
 */
export function applyCommand(
  state: ClusterState,
  command: ClusterCommand,
): AppliedClusterCommand {
  const change = changeOf(state, command);
  return typeof change === "string"
    ? { state, result: { kind: "refused", why: change } }
    : { state: change, result: { kind: "done" } };
}

function changeOf(state: ClusterState, command: ClusterCommand): Transition {
  switch (command.type) {
    case "register":
      return registerMember(state, command);
    case "appoint":
      return appointFounder(state, command);
    case "found":
      return applyBootstrap(state, command);
    case "upgraded":
      return applyUpgrade(state, command);
    case "attempt":
      return applyAttempt(state, command);
    case "catch_up":
      return applyCatchUp(state, command);
    case "force":
      return forceAttempt(state, command);
    case "grant":
      return grantEpoch(state, command);
    case "promoted":
      return recordPromotion(state, command);
    case "opened":
      return openEpoch(state, command);
    case "propose_rule":
      return proposeRule(state, command);
    case "retire_rules":
      return applyRetireRules(state, command);
    case "flushed":
      return recordFlushed(state, command);
    default:
      return changeOfMembers(state, command);
  }
}

type MemberCommand = Exclude<
  ClusterCommand,
  {
    type:
      | "register"
      | "appoint"
      | "found"
      | "upgraded"
      | "attempt"
      | "catch_up"
      | "force"
      | "grant"
      | "promoted"
      | "opened"
      | "propose_rule"
      | "retire_rules"
      | "flushed";
  }
>;

function changeOfMembers(
  state: ClusterState,
  command: MemberCommand,
): Transition {
  switch (command.type) {
    case "enter":
      return registerCopy(state, command);
    case "count":
      return joinQuorum(state, command);
    case "leave":
      return markLeaving(state, command);
    case "forget":
      return forgetMember(state, command);
    case "exclude":
      return excludeMember(state, command);
    case "away":
      return setAgentStopped(state, command);
    case "tags":
      return applyTags(state, command);
    case "mode":
      return applyMode(state, command);
    case "pause":
      return applyPause(state, command);
    case "handover":
      return prepareSwitchover(state, command);
    case "drop_handover":
      return cancelSwitchover(state, command);
    case "configure":
      return applyConfigure(state, command);
    case "maintenance":
      return applyMaintenance(state, command);
    case "order":
      return applyAssignTask(state, command);
    case "fulfil":
      return completeTask(state, command);
    case "gave_up":
      return recordDiscardedWal(state, command);
  }
}
