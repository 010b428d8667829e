/**
 * Derives events from two successive observations of a node and its cluster. The functions are pure; recorder.ts makes
 * the observations and writes the events to the journal.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import type { ClusterState } from "../../../pg/cluster/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import type { Leadership, MemberStatus } from "../../../raft/mod.ts";
import type { TroubleCode } from "../../ha/policy_messages.ts";
import type { EventDraft } from "../../platform/observe/event_journal.ts";
import { apiStateOf } from "../../status/node.ts";
import { clusterEvents, event } from "./cluster_diff.ts";

/** How events and log lines name a Raft role. */
const RAFT_ROLE_LABELS: Readonly<Record<string, string>> = {
  follower: "a Raft follower",
  pre_candidate: "a Raft pre-candidate",
  candidate: "a Raft candidate",
  leader: "the Raft leader",
};

/** The states that do not read well after "is". */
const POSTGRES_STATE_LABELS: Readonly<Record<string, string>> = {
  sealed: "has stopped receiving WAL",
  failed: "has failed",
};

/** The reported state of a member's PostgreSQL. */
export interface ObservedPostgres extends Pick<AgentReport, "role" | "state"> {
  /** What is wrong with the server, or what it is waiting for; null if there is nothing. */
  readonly trouble: string | null;
  /** The category of `trouble`. Absent if the member is unreachable. */
  readonly troubleCode?: TroubleCode;
}

/** One node's view of all state whose changes are events. */
export interface ObservedState {
  /** The node's life cycle stage, such as `starting` or `running`. */
  readonly stage: string;
  readonly waitingFor: string | null;
  /** Null while Raft is not running. */
  readonly raft: Leadership | null;
  readonly members: readonly Pick<MemberStatus, "id" | "role" | "address">[];
  readonly cluster: ClusterState;
  readonly isDiskFull: boolean;
  /** By member id. */
  readonly postgres: ReadonlyMap<number, ObservedPostgres>;
}

/**
 * Whether two reports are equivalent. The text of `trouble` is ignored in favour of its code, because it contains
 * times and WAL positions that change with every report.
 */
export function isSamePostgres(before: ObservedPostgres | undefined, after: ObservedPostgres): boolean {
  const codeOf = ({ trouble, troubleCode }: ObservedPostgres): unknown => trouble === null ? null : troubleCode;
  return before?.role === after.role && before.state === after.state && codeOf(before) === codeOf(after);
}

/** The events between two observed states, in reporting order. */
export function eventsBetween(before: ObservedState, after: ObservedState, nameOf: NameOf): EventDraft[] {
  return [
    ...nodeEvents(nameOf, before, after),
    ...clusterEvents(nameOf, before.cluster, after.cluster),
    ...postgresEvents(nameOf, before, after),
  ];
}

function* nodeEvents(nameOf: NameOf, before: ObservedState, after: ObservedState): Generator<EventDraft> {
  const { stage, waitingFor, raft, isDiskFull } = after;
  // Ignore `waitingFor`: it may change with every peer that the node contacts.
  if (before.stage !== stage) {
    yield event("stage", `This node is ${stage}${waitingFor === null ? "" : `: ${waitingFor}`}`, {
      stage,
      waiting_for: waitingFor,
    });
  }
  if (raft) {
    yield* leadershipEvents(nameOf, before.raft, raft);
    const index = raft.configurationIndex;
    const hasNewConfiguration = index !== 0 && index !== before.raft?.configurationIndex;
    if (hasNewConfiguration) {
      yield* membershipEvents(nameOf, before.members, after.members, index);
    }
  }
  if (before.isDiskFull !== isDiskFull) {
    yield event(
      "disk",
      isDiskFull
        ? "This node's disk is full: writes are blocked until space is freed"
        : "This node's disk is no longer full",
      { full: isDiskFull },
    );
  }
}

function* leadershipEvents(nameOf: NameOf, before: Leadership | null, after: Leadership): Generator<EventDraft> {
  const { leaderId, term, role } = after;
  const fields = { leader_id: leaderId, term };
  const hadLeader = before !== null && before.leaderId !== 0;
  const hasLeader = leaderId !== 0;
  // A leader's re-election in a later term is an event too.
  const isNewLeadership = before?.leaderId !== leaderId || before?.term !== term;
  if (hadLeader && !hasLeader) {
    yield event("leader", `No Raft leader is known in term ${term}`, fields);
  } else if (hasLeader && isNewLeadership) {
    yield event("leader", `${nameOf(leaderId)} is the Raft leader in term ${term}`, fields);
  }

  if (before?.role !== role) {
    yield event("raft_role", `This node is ${RAFT_ROLE_LABELS[role]} in term ${term}`, { role, term });
  }
}

function* membershipEvents(
  nameOf: NameOf,
  before: ObservedState["members"],
  after: ObservedState["members"],
  index: number,
): Generator<EventDraft> {
  const added = after.filter(({ id }) => !before.some((member) => member.id === id));
  const removed = before.filter(({ id }) => !after.some((member) => member.id === id));
  const changed = after.filter(({ id, role, address }) =>
    before.some((member) => member.id === id && (member.role !== role || member.address !== address))
  );
  const parts = [
    ...added.map(({ id, role }) => `${nameOf(id)} joined as a ${role}`),
    ...removed.map(({ id }) => `${nameOf(id)} was removed`),
    ...changed.map(({ id, role, address }) => `${nameOf(id)} is a ${role} at ${address}`),
  ];
  if (parts.length === 0) return;
  yield event("members", `Raft membership changed: ${parts.join(", ")}`, {
    configuration_index: index,
    added: added.map(({ id }) => id),
    removed: removed.map(({ id }) => id),
    changed: changed.map(({ id }) => id),
    members: after.map(({ id, role, address }) => ({ id, role, raft_address: address })),
  });
}

function* postgresEvents(nameOf: NameOf, before: ObservedState, { postgres }: ObservedState): Generator<EventDraft> {
  for (const [id, current] of postgres) {
    if (isSamePostgres(before.postgres.get(id), current)) continue;

    const { role, state, trouble } = current;
    const asRole = role === "none" ? "" : ` as ${role}`;
    const why = trouble === null ? "" : `: ${trouble}`;
    const status = POSTGRES_STATE_LABELS[state] ?? `is ${state}`;
    yield event("postgres", `PostgreSQL on ${nameOf(id)} ${status}${asRole}${why}`, {
      id,
      role,
      state: apiStateOf(current),
      status_message: trouble,
    });
  }
}
