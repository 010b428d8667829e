import type {
  AwayCommand,
  CountCommand,
  EnterCommand,
  ExcludeCommand,
  ForgetCommand,
  FulfilCommand,
  GaveUpCommand,
  LeaveCommand,
  MaintenanceCommand,
  ModeCommand,
  OrderCommand,
  PauseCommand,
  RegisterCommand,
  TagsCommand,
} from "./commands.ts";
import { currentPrimary } from "./copies.ts";
import { amendRecord } from "./history.ts";
import { patchMember } from "./members.ts";
import { isLeft, isNamed } from "./rules.ts";
import type { Change } from "./transition.ts";
import { type ClusterState, type DataMember, NEW_MEMBER } from "./types.ts";

/** Adds or updates a member with the data that its agent sent. */
export function register(
  state: ClusterState,
  { id, host, port, version, mode: seed, verifier }: RegisterCommand,
): Change {
  const known = state.members.get(id);
  const member: DataMember = {
    ...NEW_MEMBER,
    ...known,
    id,
    host,
    port,
    version,
    ...verifier === undefined ? {} : { verifier },
  };
  const next = retireShared(patchMember(state, id, member));
  return state.seeded || state.systemId !== null
    ? next
    : { ...next, mode: seed };
}

/** Drops the shared replication password once every member has its own role. */
function retireShared(state: ClusterState): ClusterState {
  const isNeeded = [...state.members.values()].some(({ verifier }) =>
    verifier === null
  );
  return isNeeded || state.replicationPassword === null
    ? state
    : { ...state, replicationPassword: null };
}

/**
 * Records a member's new data directory. The previous one was lost, or discarded when no sync rule of the epoch named
 * it (R4). Rules that name the previous copy stay as they are, and the new copy does not cover them (R3).
 */
export function enter(state: ClusterState, command: EnterCommand): Change {
  const { id, incarnation, replaces, epoch } = command;
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  if (member.incarnation !== replaces) {
    return "The member's data directory has changed meanwhile";
  }
  const { phase } = state;
  const isReigning = phase.kind === "granted" || phase.kind === "open";
  if (!isReigning || phase.epoch !== epoch) return "That epoch is over";
  if (currentPrimary(state)?.id === id) return "It is the primary";
  return patchMember(state, id, { ...member, incarnation });
}

/** Includes a member in n, the number from which k is computed. */
export function count(state: ClusterState, { id }: CountCommand): Change {
  const member = state.members.get(id);
  if (!member || member.counted) {
    return "The node is already in the quorum or is not a member";
  }
  return patchMember(state, id, { ...member, counted: true });
}

/** Prepares the removal of a member. */
export function leave(state: ClusterState, { id }: LeaveCommand): Change {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  if (currentPrimary(state)?.id === id) {
    return "It is the primary; switch over first";
  }
  return patchMember(state, id, { ...member, leaving: true });
}

/** Removes a member once no sync rule names it. */
export function forget(state: ClusterState, { id }: ForgetCommand): Change {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  const { incarnation } = member;
  if (incarnation !== null && isNamed(state, { id, incarnation })) {
    return "A rule still names it";
  }
  const members = new Map(state.members);
  members.delete(id);
  return retireShared({ ...state, members });
}

/** Records that a leaving member has lost its access to the data. */
export function exclude(state: ClusterState, { id }: ExcludeCommand): Change {
  const member = state.members.get(id);
  if (!member || member.excluded) {
    return "The node is not a member or is already excluded";
  }
  if (!isLeft(state, member)) {
    return "The member is not leaving, or a sync rule still names it";
  }
  return patchMember(state, id, { ...member, excluded: true });
}

/** Records that an agent stops and leaves PostgreSQL running, or that it is back. */
export function away(
  state: ClusterState,
  { id, away: isAway }: AwayCommand,
): Change {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  return patchMember(state, id, { ...member, away: isAway });
}

/** Sets a member's tags. */
export function tags(state: ClusterState, command: TagsCommand): Change {
  const member = state.members.get(command.id);
  if (!member) return "The node is not a member";
  const why = whyNoCascade(state, command);
  if (why !== null) return why;
  return patchMember(state, command.id, { ...member, tags: command.tags });
}

/** Cascading is limited to one level: in a cycle every standby would stream, but none would receive WAL. */
function whyNoCascade(
  { members }: ClusterState,
  { id, tags: { cascadeFrom } }: TagsCommand,
): string | null {
  if (cascadeFrom === null) return null;
  const source = members.get(cascadeFrom);
  if (!source || cascadeFrom === id) {
    return `It can't stream from node ${cascadeFrom}, which is itself or no member`;
  }
  const isChained = source.tags.cascadeFrom !== null ||
    [...members.values()].some(({ tags }) => tags.cascadeFrom === id);
  return isChained
    ? "A standby with cascade_from cannot be the source of another standby: clear cascade_from on one of them"
    : null;
}

/** Sets the synchronous mode. The policy adjusts the sync rule afterwards. */
export function mode(state: ClusterState, command: ModeCommand): Change {
  return { ...state, mode: command.mode, seeded: true };
}

/** Pauses or resumes the policy. */
export function pause(state: ClusterState, { paused }: PauseCommand): Change {
  return { ...state, paused };
}

/** Adds the WAL that a member discarded to the history record of the epoch that it rejoined. */
export function gaveUp(state: ClusterState, command: GaveUpCommand): Change {
  const { epoch, id, bytes, commits } = command;
  const record = state.history.find((one) => one.epoch === epoch);
  if (!record) return "That epoch is forgotten";
  const others = record.givenUp.filter((one) => one.id !== id);
  return amendRecord(state, epoch, {
    givenUp: [...others, { id, bytes, commits }],
  });
}

/** Turns a member's maintenance mode on or off. */
export function maintenance(
  state: ClusterState,
  command: MaintenanceCommand,
): Change {
  const member = state.members.get(command.id);
  if (!member) return "The node is not a member";
  if (command.maintenance && currentPrimary(state)?.id === command.id) {
    return "It is the primary; switch over first";
  }
  const { maintenance } = command;
  return patchMember(state, command.id, { ...member, maintenance });
}

/** Assigns a task to a member. It replaces an unfinished earlier task. */
export function order(
  state: ClusterState,
  { id, kind, inPlace, atMs }: OrderCommand,
): Change {
  const member = state.members.get(id);
  if (!member) return "The node is not a member";
  const number = state.lastOrder + 1;
  const next = { number, kind, inPlace, atMs, outcome: null };
  return {
    ...patchMember(state, id, { ...member, order: next }),
    lastOrder: number,
  };
}

/** Records the outcome of a member's task. */
export function fulfil(
  state: ClusterState,
  { id, number, outcome }: FulfilCommand,
): Change {
  const member = state.members.get(id);
  if (!member?.order || member.order.number !== number) {
    return "A newer task has replaced this one";
  }
  const done = { ...member.order, outcome };
  return patchMember(state, id, { ...member, order: done });
}
