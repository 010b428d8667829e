/**
 * Applies the commands that register, change and remove database nodes. Each function returns the next state, or the
 * reason for refusing the command.
 *
 * @module
 */
import type {
  AssignTaskCommand,
  DiscardedWalCommand,
  MaintenanceCommand,
  MemberCommand,
  RegisterCommand,
  TagsCommand,
} from "../commands.ts";
import type { Draft } from "../draft.ts";
import type { MemberId } from "../identifiers.ts";
import { type DatabaseNode, type MemberTask, NEW_MEMBER } from "../members.ts";
import { nameOf } from "../names.ts";
import { asOrdinaryMember, mayVote } from "../permissions.ts";
import { hasLeftRules, isNamedInRules } from "../rules.ts";
import {
  activeEpoch,
  amendRecord,
  type ClusterState,
  patchMember,
  primaryId,
  recordOf,
  type Transition,
} from "../state.ts";

const RESERVED_FOR_ROLLBACK = "The node is reserved for rolling back the upgrade: run pgraft ctl upgrade finish first";

/** Adds or updates a member with the data that its agent sent. */
export function registerMember(
  state: ClusterState,
  { id, name, host, port, version, mode, verifier, zone, site, isReplica }: RegisterCommand,
): Transition {
  const existing = state.members.get(id);
  const fields: Draft<typeof NEW_MEMBER> = { ...NEW_MEMBER, ...existing };
  // A member keeps its site. Otherwise a typo in one file could take all standbys out of the sync rule (R46).
  if (!existing && site) fields.site = site;
  // Likewise, only `demote` and `promote` change whether it is a read replica (R52).
  if (!existing && isReplica) fields.isReplica = true;
  // The zone, by contrast, follows the node's configuration, and is cleared if that names none.
  delete fields.zone;
  if (zone) fields.zone = zone;
  if (name) fields.name = name;

  const next = patchMember(state, id, { ...fields, id, host, port, version, verifier });
  // The node's own synchronous mode applies only until the cluster has one.
  const hasClusterMode = state.seeded || state.systemId !== null;
  return hasClusterMode ? next : { ...next, mode };
}

/**
 * Applies a command about one registered member. Most set a flag. These make up a member's life:
 *
 * - `enter` registers a new data directory (R4), and `count` includes the member in the quorum once it has
 *   caught up.
 * - A removal has three steps (R18). `leave` asks for a sync rule without the member. `exclude` records that the
 *   primary has taken its access away, and `forget` drops it. Both are refused while a rule names its data directory,
 *   which may hold commits that no other standby has. `stay` takes a removal back, unless the member has left the Raft
 *   group.
 *
 * The primary can't change its data directory, leave, or enter maintenance.
 */
export function changeMember(state: ClusterState, command: MemberCommand): Transition {
  const { id } = command;
  const member = state.members.get(id);
  if (!member) return "The node is not a member";

  const change = (patch: Partial<DatabaseNode>): ClusterState => patchMember(state, id, { ...member, ...patch });
  const isPrimary = primaryId(state) === id;
  switch (command.type) {
    case "enter":
      // The previous data directory was lost or discarded (R4). Rules that name it stay as they are, because the new
      // one may lack commits that the previous one confirmed (R3).
      if (member.incarnation !== command.replaces) return "The node's data directory was replaced concurrently";
      if (activeEpoch(state) !== command.epoch) return "The primary has changed since the request was made";
      return isPrimary ? "The node is the primary" : change({ incarnation: command.incarnation });
    case "count":
      return member.counted ? "The node is already eligible as a synchronous standby" : change({ counted: true });
    case "leave":
      if (isPrimary) return "The node is the primary; switch over first";
      return change(command.leftGroup ? { leaving: true, leftGroup: true } : { leaving: true });
    case "stay":
      // The member gets its role and slots back, and returns to the sync rule when it has caught up (R18).
      return member.leftGroup ? "The node is not a member" : change({ leaving: false, excluded: false });
    case "exclude":
      if (member.excluded) return "Replication to the node has already been disabled";
      if (!hasLeftRules(state, member)) {
        return "The node is not being removed, or is still in the synchronous replication configuration";
      }
      return change({ excluded: true });
    case "forget":
      return forgetMember(state, member);
    case "away":
      return change({ away: command.away });
    case "demote":
      if (isPrimary) return "The node is the primary; switch over first";
      // A rollback makes that node the primary.
      if (state.upgrade?.kept?.id === id) return RESERVED_FOR_ROLLBACK;
      return whyDemotionConflicts(state, command.remaining) ?? change({ isReplica: true });
    case "promote":
      // Like a new member, it must catch up before it raises k.
      return member.isReplica ? patchMember(state, id, { ...asOrdinaryMember(member), counted: false }) : state;
    case "tags":
      return whyCascadeIsInvalid(state, command) ?? change({ tags: { ...member.tags, ...command.tags } });
    case "maintenance":
      if (command.maintenance && isPrimary) return "The node is the primary; switch over first";
      return applyMaintenance(state, member, command);
    case "task":
      return applyAssignTask(state, member, command);
    case "fulfil":
      if (member.task?.number !== command.number) return "A newer task has replaced this one";
      return change({ task: { ...member.task, outcome: command.outcome } });
  }
}

/** Why the checks of a demotion may no longer hold; null if they do. */
function whyDemotionConflicts(state: ClusterState, remaining: readonly MemberId[]): string | null {
  const { phase, members, paused } = state;
  if (phase.kind !== "open" || phase.switchover) return "The primary is changing; see pgraft ctl failover status";
  if (paused) {
    return "The synchronous standbys cannot be changed while failover is paused; run pgraft ctl failover resume first";
  }
  const departing = remaining.find((id) => !mayVote(members.get(id)) || members.get(id)?.leaving);
  return departing === undefined ? null : `${nameOf(state, departing)} is losing its vote too; try again afterwards`;
}

/** Removes a member once no sync rule names it. */
function forgetMember(state: ClusterState, { id, incarnation }: DatabaseNode): Transition {
  if (incarnation !== null && isNamedInRules(state, { id, incarnation })) {
    return "The node is still in the synchronous replication configuration";
  }
  const members = new Map(state.members);
  members.delete(id);
  return { ...state, members };
}

/**
 * Why a `cascade_from` tag is invalid; null if it is valid. Cascading is limited to one level: in a cycle every standby
 * would stream, but none would receive WAL.
 */
function whyCascadeIsInvalid({ members }: ClusterState, command: TagsCommand): string | null {
  const { id } = command;
  const { cascadeFrom = null } = command.tags;
  if (cascadeFrom === null) return null;
  const source = members.get(cascadeFrom);
  if (!source || cascadeFrom === id) return "cascade_from must name another database node of this cluster";

  const sourceCascades = source.tags.cascadeFrom !== null;
  const isSourceOfAnother = [...members.values()].some(({ tags }) => tags.cascadeFrom === id);
  return sourceCascades || isSourceOfAnother
    ? "A standby with cascade_from cannot be the source of another standby: clear cascade_from on one of them"
    : null;
}

/** Adds the WAL that a member discarded to the history record of the epoch that it rejoined. */
export function recordDiscardedWal(state: ClusterState, command: DiscardedWalCommand): Transition {
  const { epoch, id, bytes, commits, mayBeAcknowledged } = command;
  const record = recordOf(state, epoch);
  if (!record) return "The primary change is no longer in the history";
  const others = record.givenUp.filter((discarded) => discarded.id !== id);
  return amendRecord(state, epoch, { givenUp: [...others, { id, bytes, commits, mayBeAcknowledged }] });
}

/** Turns a member's maintenance mode on or off. Only one member at a time may be kept stopped. */
function applyMaintenance(state: ClusterState, member: DatabaseNode, command: MaintenanceCommand): Transition {
  const { id, maintenance } = command;
  const other = [...state.members.values()].find((node) => node.stopped && node.id !== id);
  if (command.stopped && other) return `${nameOf(state, other.id)} is already stopped; start it first`;

  // A stopped member stays stopped until its maintenance ends.
  const next: Draft<DatabaseNode> = { ...member, maintenance };
  delete next.stopped;
  if (maintenance && (member.stopped || command.stopped)) next.stopped = true;
  return patchMember(state, id, next);
}

/** Assigns a task to a member. It replaces an unfinished earlier task. */
function applyAssignTask(state: ClusterState, member: DatabaseNode, command: AssignTaskCommand): Transition {
  const { id, kind, inPlace, discards, checkedAfter, atMs } = command;
  if (state.upgrade?.kept?.id === id) return RESERVED_FOR_ROLLBACK;

  if (checkedAfter !== undefined) {
    const conflict = findConflictingTask(state, checkedAfter);
    if (conflict !== null) return conflict;
  }

  const number = state.lastTask + 1;
  const request = discards ? { kind, inPlace, discards } : { kind, inPlace };
  const next: MemberTask = { number, ...request, atMs, outcome: null };
  return { ...patchMember(state, id, { ...member, task: next }), lastTask: number };
}

/**
 * Describes a task that stops a server and was assigned after task number `checkedAfter`; null if there is none. The
 * proposer has checked that its own task leaves enough standbys, but without knowing of such later ones.
 */
function findConflictingTask(state: ClusterState, checkedAfter: number): string | null {
  for (const { id, task } of state.members.values()) {
    if (!task || task.number <= checkedAfter) continue;
    const stopsServer = task.kind === "restart" || task.kind === "reinit";
    if (stopsServer) return `A ${task.kind} of ${nameOf(state, id)} was requested concurrently: try again`;
  }
  return null;
}
