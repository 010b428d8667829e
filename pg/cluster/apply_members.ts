import type {
  AgentStoppedCommand,
  AssignTaskCommand,
  DiscardedWalCommand,
  ExcludeCommand,
  ForgetCommand,
  JoinQuorumCommand,
  LeaveCommand,
  MaintenanceCommand,
  ModeCommand,
  PauseCommand,
  RegisterCommand,
  RegisterCopyCommand,
  StayCommand,
  TagsCommand,
  TaskDoneCommand,
} from "./commands.ts";
import { currentPrimary, hasLeftRules, isNamedInRules } from "./rules.ts";
import { amendRecord, type ClusterState, type DataMember, NEW_MEMBER, patchMember, type Transition } from "./types.ts";

/** Adds or updates a member with the data that its agent sent. */
export function registerMember(
  state: ClusterState,
  { id, host, port, version, mode: seed, verifier, zone, site }: RegisterCommand,
): Transition {
  const known = state.members.get(id);
  // A member keeps its site. Otherwise a typo in one file could take all standbys out of the sync rule (R46).
  const { zone: _, ...kept }: Partial<DataMember> = known ?? { ...site && { site } };
  const member: DataMember = { ...NEW_MEMBER, ...kept, ...zone && { zone }, id, host, port, version, verifier };
  const next = patchMember(state, id, member);
  return state.seeded || state.systemId !== null ? next : { ...next, mode: seed };
}

/**
 * Records a member's new data directory. The previous one was lost, or discarded when no sync rule of the epoch named
 * it (R4). Rules that name the previous copy stay as they are, and the new copy does not cover them (R3).
 */
export function registerCopy(state: ClusterState, command: RegisterCopyCommand): Transition {
  const { id, incarnation, replaces, epoch } = command;
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  if (member.incarnation !== replaces) return "The member's data directory has changed meanwhile";
  const { phase } = state;
  const isActive = phase.kind === "granted" || phase.kind === "open";
  if (!isActive || phase.epoch !== epoch) return "That epoch is over";
  if (currentPrimary(state)?.id === id) return "It is the primary";
  return patchMember(state, id, { ...member, incarnation });
}

/** Includes a member in n, the number from which k is computed. */
export function joinQuorum(state: ClusterState, { id }: JoinQuorumCommand): Transition {
  const member = state.members.get(id);
  if (!member || member.counted) return "The node is already in the quorum or is not a member";
  return patchMember(state, id, { ...member, counted: true });
}

/** Prepares the removal of a member. */
export function markLeaving(state: ClusterState, { id, leftGroup }: LeaveCommand): Transition {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  if (currentPrimary(state)?.id === id) return "It is the primary; switch over first";
  return patchMember(state, id, { ...member, leaving: true, ...leftGroup && { leftGroup } });
}

/** The member gets its role and slots back, and returns to the sync rule when it has caught up (R18). */
export function cancelLeaving(state: ClusterState, { id }: StayCommand): Transition {
  const member = state.members.get(id);
  if (!member || member.leftGroup) return "The node is not a member";
  return patchMember(state, id, { ...member, leaving: false, excluded: false });
}

/** Removes a member once no sync rule names it. */
export function forgetMember(state: ClusterState, { id }: ForgetCommand): Transition {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  const { incarnation } = member;
  if (incarnation !== null && isNamedInRules(state, { id, incarnation })) return "A rule still names it";
  const members = new Map(state.members);
  members.delete(id);
  return { ...state, members };
}

/** Records that a leaving member has lost its access to the data. */
export function excludeMember(state: ClusterState, { id }: ExcludeCommand): Transition {
  const member = state.members.get(id);
  if (!member || member.excluded) return "The node is not a member or is already excluded";
  if (!hasLeftRules(state, member)) return "The member is not leaving, or a sync rule still names it";
  return patchMember(state, id, { ...member, excluded: true });
}

/** Records that an agent stops and leaves PostgreSQL running, or that it is back. */
export function setAgentStopped(state: ClusterState, { id, away: isAway }: AgentStoppedCommand): Transition {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  return patchMember(state, id, { ...member, away: isAway });
}

export function applyTags(state: ClusterState, command: TagsCommand): Transition {
  const member = state.members.get(command.id);
  if (!member) return "The node is not a member";
  const why = whyNoCascade(state, command);
  if (why !== null) return why;
  return patchMember(state, command.id, { ...member, tags: command.tags });
}

/** Cascading is limited to one level: in a cycle every standby would stream, but none would receive WAL. */
function whyNoCascade({ members }: ClusterState, { id, tags: { cascadeFrom } }: TagsCommand): string | null {
  if (cascadeFrom === null) return null;
  const source = members.get(cascadeFrom);
  if (!source || cascadeFrom === id) return `It can't stream from node ${cascadeFrom}, which is itself or no member`;
  const isChained = source.tags.cascadeFrom !== null ||
    [...members.values()].some(({ tags }) => tags.cascadeFrom === id);
  return isChained
    ? "A standby with cascade_from cannot be the source of another standby: clear cascade_from on one of them"
    : null;
}

/** Sets the synchronous mode. The policy adjusts the sync rule afterwards. */
export function applyMode(state: ClusterState, command: ModeCommand): Transition {
  return { ...state, mode: command.mode, seeded: true };
}

export function applyPause(state: ClusterState, { paused }: PauseCommand): Transition {
  return { ...state, paused };
}

/** Adds the WAL that a member discarded to the history record of the epoch that it rejoined. */
export function recordDiscardedWal(state: ClusterState, command: DiscardedWalCommand): Transition {
  const { epoch, id, bytes, commits, mayBeAcknowledged } = command;
  const record = state.history.find((one) => one.epoch === epoch);
  if (!record) return "That epoch is forgotten";
  const others = record.givenUp.filter((one) => one.id !== id);
  return amendRecord(state, epoch, { givenUp: [...others, { id, bytes, commits, mayBeAcknowledged }] });
}

/** Turns a member's maintenance mode on or off. */
export function applyMaintenance(state: ClusterState, command: MaintenanceCommand): Transition {
  const member = state.members.get(command.id);
  if (!member) return "The node is not a member";
  if (command.maintenance && currentPrimary(state)?.id === command.id) return "It is the primary; switch over first";
  const { id, maintenance } = command;
  const other = [...state.members.values()].find((one) => one.stopped && one.id !== id);
  if (command.stopped && other) return `Node ${other.id} is stopped already; start it first`;
  const { stopped = command.stopped, ...rest } = member;
  return patchMember(state, id, { ...rest, maintenance, ...maintenance && stopped && { stopped } });
}

/** Assigns a task to a member. It replaces an unfinished earlier task. */
export function applyAssignTask(state: ClusterState, command: AssignTaskCommand): Transition {
  const { id, kind, inPlace, discards, checkedAfter = Infinity, atMs } = command;
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  if (state.upgrade?.kept?.id === id) {
    return "That node is the way back from the upgrade: run pgraft ctl upgrade finish first";
  }
  const other = state.members.values().find(({ order }) =>
    order && order.number > checkedAfter && (order.kind === "restart" || order.kind === "reinit")
  );
  if (other) return `Node ${other.id} was told to ${other.order?.kind} at the same moment: try again`;
  const number = state.lastOrder + 1;
  const next = { number, kind, inPlace, ...discards && { discards }, atMs, outcome: null };
  return { ...patchMember(state, id, { ...member, order: next }), lastOrder: number };
}

/** Records the outcome of a member's task. */
export function completeTask(state: ClusterState, { id, number, outcome }: TaskDoneCommand): Transition {
  const member = state.members.get(id);
  if (!member?.order || member.order.number !== number) return "A newer task has replaced this one";
  const done = { ...member.order, outcome };
  return patchMember(state, id, { ...member, order: done });
}
