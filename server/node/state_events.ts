import type {
  EventDraft,
  ObservedMember,
  ObservedPostgres,
  ObservedState,
} from "../observe/mod.ts";
import { clusterEvents } from "./cluster_events.ts";

/** How events and log lines name a Raft role. */
export const RAFT_ROLE_WORDS: Readonly<Record<string, string>> = {
  follower: "a follower",
  pre_candidate: "asking for an election",
  candidate: "a candidate",
  leader: "the leader",
};

/**
 * Derives events from the difference between two observed states.
 *
 * @param before The earlier state.
 * @param after The later state.
 * @returns The events, in reporting order.
 */
export function eventsBetween(
  before: ObservedState,
  after: ObservedState,
): EventDraft[] {
  return [
    ...stageEvents(before, after),
    ...raftEvents(before, after),
    ...memberEvents(before, after),
    ...diskEvents(before, after),
    ...clusterEvents(before.cluster, after.cluster),
    ...settingsEvents(before, after),
    ...postgresEvents(before, after),
  ];
}

function stageEvents(
  before: ObservedState,
  { stage, waitingFor }: ObservedState,
): EventDraft[] {
  // Ignore `waitingFor`: it may change with every peer that the node contacts.
  if (before.stage === stage) return [];
  const text = waitingFor === null
    ? `This node is ${stage}`
    : `This node is ${stage}: ${waitingFor}`;
  return [{ kind: "stage", text, fields: { stage, waiting_for: waitingFor } }];
}

function raftEvents(
  { raft: was }: ObservedState,
  { raft: is }: ObservedState,
): EventDraft[] {
  if (!is) return [];
  const events: EventDraft[] = [];
  const { leaderId, term, role } = is;
  // A leader's re-election in a later term is an event too.
  const isSame = was?.leaderId === leaderId &&
    (leaderId === 0 || was.term === term);
  if (!isSame && (leaderId !== 0 || was)) {
    const text = leaderId === 0
      ? `No leader is known, in term ${term}`
      : `Node ${leaderId} leads in term ${term}`;
    const fields = { leader_id: leaderId, term };
    events.push({ kind: "leader", text, fields });
  }
  if (was?.role !== role) {
    const text = `This node is ${
      RAFT_ROLE_WORDS[role] ?? role
    }, in term ${term}`;
    events.push({ kind: "raft_role", text, fields: { role, term } });
  }
  return events;
}

function memberEvents(
  before: ObservedState,
  after: ObservedState,
): EventDraft[] {
  const index = after.raft?.configurationIndex ?? 0;
  if (index === 0 || index === before.raft?.configurationIndex) return [];
  const former = byId(before.members);
  const present = byId(after.members);
  const added = after.members.filter(({ id }) => !former.has(id));
  const removed = before.members.filter(({ id }) => !present.has(id));
  const changed = after.members.filter((one) => {
    const old = former.get(one.id);
    return old && (old.role !== one.role || old.address !== one.address);
  });
  const parts = [
    ...added.map(({ id, role }) => `node ${id} joined as a ${role}`),
    ...removed.map(({ id }) => `node ${id} was removed`),
    ...changed.map(({ id, role, address }) =>
      `node ${id} is a ${role} at ${address}`
    ),
  ];
  if (parts.length === 0) return [];
  return [{
    kind: "members",
    text: `The members changed: ${parts.join(", ")}`,
    fields: {
      configuration_index: index,
      added: added.map(({ id }) => id),
      removed: removed.map(({ id }) => id),
      changed: changed.map(({ id }) => id),
      members: after.members.map(({ id, role, address }) => ({
        id,
        role,
        raft_address: address,
      })),
    },
  }];
}

function byId(
  members: readonly ObservedMember[],
): Map<number, ObservedMember> {
  return new Map(members.map((one) => [one.id, one]));
}

function diskEvents(
  before: ObservedState,
  { isDiskFull }: ObservedState,
): EventDraft[] {
  if (before.isDiskFull === isDiskFull) return [];
  const text = isDiskFull
    ? "This node's disk is full: writes wait until there is space"
    : "This node's disk has space again";
  return [{ kind: "disk", text, fields: { full: isDiskFull } }];
}

function settingsEvents(
  before: ObservedState,
  { settings }: ObservedState,
): EventDraft[] {
  const { heartbeatIntervalMs, electionTimeoutMs } = settings;
  const isSame = before.settings.heartbeatIntervalMs === heartbeatIntervalMs &&
    before.settings.electionTimeoutMs === electionTimeoutMs;
  if (isSame) return [];
  return [{
    kind: "settings",
    text: `All nodes have a heartbeat interval of ${heartbeatIntervalMs} ms ` +
      `and an election timeout of ${electionTimeoutMs} ms`,
    fields: {
      heartbeat_interval_ms: heartbeatIntervalMs,
      election_timeout_ms: electionTimeoutMs,
    },
  }];
}

function postgresEvents(
  before: ObservedState,
  after: ObservedState,
): EventDraft[] {
  return [...after.postgres].flatMap(([id, now]) => {
    const former = before.postgres.get(id);
    if (former && isSamePostgres(former, now)) return [];
    const { role, state, trouble } = now;
    const what = role === "none" ? "" : ` as ${role}`;
    const why = trouble === null ? "" : `: ${trouble}`;
    return [{
      kind: "postgres" as const,
      text: `PostgreSQL of node ${id} is ${state}${what}${why}`,
      fields: { id, role, state, trouble },
    }];
  });
}

/** Whether two observations are equal. Problem texts that differ only in numbers count as equal. */
export function isSamePostgres(
  one: ObservedPostgres,
  other: ObservedPostgres,
): boolean {
  return one.role === other.role && one.state === other.state &&
    (one.trouble === other.trouble ||
      withoutNumbers(one.trouble) === withoutNumbers(other.trouble));
}

function withoutNumbers(text: string | null): string | null {
  return text?.replaceAll(/[\dA-F]+/g, "0") ?? null;
}
