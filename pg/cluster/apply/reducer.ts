/**
 * The entry point of the state machine. Every node applies the same commands in the same order, so everything reachable
 * from here must be deterministic. That includes the order of keys, which snapshots preserve and `tests/compatibility`
 * checks.
 *
 * @module
 */
import type { ClusterCommand, CommandResult } from "../commands.ts";
import { activeSite, withActiveSite } from "../failure_domains.ts";
import type { ClusterState, Transition } from "../state.ts";
import { applyBootstrap, appointBootstrapNode } from "./bootstrap.ts";
import { applyConfigure } from "./config.ts";
import {
  applyAttempt,
  applyCatchUp,
  cancelSwitchover,
  forceAttempt,
  openEpoch,
  prepareSwitchover,
  recordPromotion,
} from "./epoch.ts";
import { grantEpoch } from "./grant.ts";
import { changeMember, recordDiscardedWal, registerMember } from "./members.ts";
import { applyRetireRules, proposeRule, recordFlushed } from "./sync_rules.ts";
import { alignUpgradeWithPhase, applyUpgrade } from "./upgrade.ts";

/** The state after a command, and the command's result. */
interface AppliedClusterCommand {
  readonly state: ClusterState;
  readonly result: CommandResult;
}

/**
 * Applies a committed command. Every command is a compare-and-set: if it is based on an outdated state, it changes
 * nothing (R10).
 */
export function applyCommand(state: ClusterState, command: ClusterCommand): AppliedClusterCommand {
  const change = dispatch(state, command);
  if (typeof change === "string") return { state, result: { kind: "refused", why: change } };

  // The remote nodes and the stage of an upgrade are derived from the rest, so that no command can forget them.
  const withSites = withActiveSite(change, activeSite(change));
  // Reading a clock would not be deterministic. With 0, the upgrade reuses the time of its last event.
  const atMs = "atMs" in command ? command.atMs : 0;
  const next = alignUpgradeWithPhase(withSites, atMs);
  return { state: next, result: { kind: "done" } };
}

/**
 * Passes a command to the function that checks and applies it. The usual sequences are:
 *
 * - Bootstrap: members `register`, `appoint` chooses one to create the database, and `found` records that database.
 * - Change of primary: `attempt` makes all members stop replicating and report their WAL positions, `grant` names the
 *   new primary, and `promoted` and `opened` record its progress. `switchover` prepares a planned attempt. `catch_up`
 *   and `force` help an attempt that finds no suitable member.
 * - Change of synchronous standbys: `propose_rule` adds the new list, and `retire_rules` drops the old ones (R18).
 */
function dispatch(state: ClusterState, command: ClusterCommand): Transition {
  switch (command.type) {
    case "register":
      return registerMember(state, command);
    case "appoint":
      return appointBootstrapNode(state, command);
    case "found":
      return applyBootstrap(state, command);
    case "upgrade":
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
    case "mode":
      return { ...state, mode: command.mode, seeded: true };
    case "pause":
      return { ...state, paused: command.paused };
    case "switchover":
      return prepareSwitchover(state, command);
    case "cancel_switchover":
      return cancelSwitchover(state, command);
    case "configure":
      return applyConfigure(state, command);
    case "gave_up":
      return recordDiscardedWal(state, command);
    default:
      // Only commands about a single member remain. Any other unhandled command is a type error here.
      return changeMember(state, command);
  }
}
