/**
 * Derives events from two successive observations of a node and its cluster. The functions are pure; recorder.ts makes
 * the observations and writes the events to the journal.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import type { NameOf } from "../../../base/mod.ts";
import {
  type ClusterPhase,
  type ClusterState,
  type ConfigVersion,
  type DatabaseNode,
  newestGrant,
  primaryId,
} from "../../../pg/cluster/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import type { Leadership, MemberStatus } from "../../../raft/mod.ts";
import { diffParameters, flattenConfigVersion } from "../../ha/config/versions.ts";
import { describeEpochEnd } from "../../ha/messages/history.ts";
import type { TroubleCode } from "../../ha/messages/trouble.ts";
import { tagsToJson, taskToJson } from "../../ha/status/responses.ts";
import type { EventDraft } from "../../platform/observe/event_journal.ts";

/** How events and log lines name a Raft role. */
export const RAFT_ROLE_LABELS: Readonly<Record<string, string>> = {
  follower: "a follower",
  pre_candidate: "asking for an election",
  candidate: "a candidate",
  leader: "the leader",
};

/** Why the nodes seal, for the kinds of attempt that an operator starts. */
const SEALING_PURPOSES: Readonly<Record<string, string>> = {
  planned: "for a switchover",
  upgrade: "for a major upgrade",
  restart: "for a restart",
  forced: "for a forced failover",
};

/** The reported state of a member's PostgreSQL. */
export interface ObservedPostgres extends Pick<AgentReport, "role" | "state"> {
  readonly trouble: string | null;
  readonly troubleCode?: TroubleCode;
}

/** One node's view of all state whose changes are events. */
export interface ObservedState {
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

/** Compares two reports by their codes. The text has times and WAL positions, which change with every report. */
export function isSamePostgres(before: ObservedPostgres | undefined, after: ObservedPostgres): boolean {
  const codeOf = ({ trouble, troubleCode }: ObservedPostgres): unknown => trouble === null ? null : troubleCode;
  return before?.role === after.role && before.state === after.state && codeOf(before) === codeOf(after);
}

function event(kind: EventDraft["kind"], text: string, fields: EventDraft["fields"]): EventDraft {
  return { kind, text, fields };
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
    if (index !== 0 && index !== before.raft?.configurationIndex) {
      yield* membershipEvents(nameOf, before.members, after.members, index);
    }
  }
  if (before.isDiskFull !== isDiskFull) {
    yield event(
      "disk",
      isDiskFull ? "This node's disk is full: writes wait until there is space" : "This node's disk has space again",
      { full: isDiskFull },
    );
  }
}

function* leadershipEvents(nameOf: NameOf, before: Leadership | null, after: Leadership): Generator<EventDraft> {
  const { leaderId, term, role } = after;
  const fields = { leader_id: leaderId, term };
  if (leaderId === 0) {
    if (before && before.leaderId !== 0) yield event("leader", `No leader is known, in term ${term}`, fields);
  } else if (before?.leaderId !== leaderId || before.term !== term) {
    // A leader's re-election in a later term is an event too.
    yield event("leader", `${nameOf(leaderId)} leads in term ${term}`, fields);
  }

  if (before?.role !== role) {
    yield event("raft_role", `This node is ${RAFT_ROLE_LABELS[role]}, in term ${term}`, { role, term });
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
  yield event("members", `The members changed: ${parts.join(", ")}`, {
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
    yield event("postgres", `PostgreSQL of ${nameOf(id)} is ${state}${asRole}${why}`, { id, role, state, trouble });
  }
}

function* clusterEvents(nameOf: NameOf, before: ClusterState, after: ClusterState): Generator<EventDraft> {
  if (before === after) return;
  if (!isDeepStrictEqual(before.phase, after.phase)) yield phaseEvent(nameOf, after.phase);

  const former = openPrimary(before);
  const primary = openPrimary(after);
  if (former.id !== primary.id || former.epoch !== primary.epoch) {
    const { id, epoch } = primary;
    const timeline = id === 0 ? 0 : newestGrant(after)?.timeline ?? 0;
    yield event("primary", id === 0 ? "No primary is open" : `${nameOf(id)} is the primary, in epoch ${epoch}`, {
      id,
      epoch,
      timeline,
    });
  }

  for (const { epoch, kind, reason, detail, from, to, lostAtMs, openedAtMs } of after.history) {
    const wasOpen = before.history.some((record) => record.epoch === epoch && record.openedAtMs !== null);
    if (openedAtMs === null || wasOpen) continue;

    const succession = from === 0 ? nameOf(to) : `${nameOf(to)} after ${nameOf(from)}`;
    yield event("failover", `The ${kind} to epoch ${epoch} is complete: ${succession}`, {
      epoch,
      kind,
      reason,
      detail: describeEpochEnd(detail, nameOf),
      from,
      to,
      took_ms: openedAtMs - lostAtMs,
    });
  }

  const { paused, mode } = after;
  if (before.paused !== paused) {
    yield event("paused", paused ? "Automatic failover is paused" : "Automatic failover is resumed", { paused });
  }
  if (before.mode !== mode) yield event("mode", `The synchronous mode is ${mode}`, { mode });

  for (const id of new Set([...before.members.keys(), ...after.members.keys()])) {
    yield* databaseNodeEvents(nameOf, id, before.members.get(id), after.members.get(id));
  }

  yield* configEvents(before.configs.at(-1), after.configs.at(-1));
}

function* configEvents(before?: ConfigVersion, after?: ConfigVersion): Generator<EventDraft> {
  if (!after || before?.version === after.version) return;

  const differences = diffParameters(before ? flattenConfigVersion(before) : {}, flattenConfigVersion(after));
  // Report only the names: a parameter's value may be secret.
  const changed = differences.map(({ name }) => name);
  const { version, author, comment } = after;
  yield event("config", `Version ${version} of the configuration: ${changed.join(", ") || "no change"}`, {
    version,
    author,
    comment,
    changed,
  });
}

function phaseEvent(nameOf: NameOf, phase: ClusterPhase): EventDraft {
  const epoch = "epoch" in phase ? phase.epoch : 0;
  const toEvent = (text: string, fields = {}): EventDraft =>
    event("phase", text, { phase: phase.kind, epoch, ...fields });
  switch (phase.kind) {
    case "unformed":
      return toEvent("There is no database yet");
    case "bootstrapping": {
      const { bootstrapNode, attempt } = phase;
      return toEvent(`${nameOf(bootstrapNode)} makes the database, attempt ${attempt}`, { bootstrapNode, attempt });
    }
    case "sealing": {
      const { attempt: { kind }, catchUp } = phase;
      const purpose = SEALING_PURPOSES[kind] ?? "because the primary is lost";
      const waits = catchUp ? `; ${nameOf(catchUp.target.id)} catches up from ${nameOf(catchUp.source.id)}` : "";
      return toEvent(`Every member seals for epoch ${epoch}, ${purpose}${waits}`, { attempt: kind });
    }
    case "granted":
      return toEvent(`Epoch ${epoch} is granted; its primary promotes`);
    case "open":
      return toEvent(
        phase.switchover
          ? `A switchover from the primary of epoch ${epoch} is prepared`
          : `The primary of epoch ${epoch} is open for clients`,
        { switchover: phase.switchover !== null },
      );
  }
}

/** The open primary; 0 while there is none. */
export function openPrimary(state: ClusterState): { id: number; epoch: number } {
  const { phase } = state;
  if (phase.kind !== "open") return { id: 0, epoch: 0 };
  return { id: primaryId(state), epoch: phase.epoch };
}

function* databaseNodeEvents(
  nameOf: NameOf,
  id: number,
  before?: DatabaseNode,
  after?: DatabaseNode,
): Generator<EventDraft> {
  if (before === after) return;

  const memberEvent = (change: string, text: string): EventDraft =>
    event("data_member", `${nameOf(id)} ${text}`, { id, change });
  if (!after) {
    yield memberEvent("gone", "is no member any more");
    return;
  }
  if (!before) yield memberEvent("there", "is a member with PostgreSQL");
  const { away, maintenance, task } = after;
  if ((before?.away ?? false) !== away) {
    yield away
      ? memberEvent("away", "was stopped and left its PostgreSQL running")
      : memberEvent("back", "manages its PostgreSQL again");
  }
  if (!before?.leaving && after.leaving) yield memberEvent("leaving", "is about to leave");
  const tags = tagsToJson(after.tags);
  if (before && JSON.stringify(tagsToJson(before.tags)) !== JSON.stringify(tags)) {
    yield event("tags", `The tags of ${nameOf(id)} changed`, { id, tags });
  }
  if ((before?.maintenance ?? false) !== maintenance) {
    yield event("maintenance", `${nameOf(id)} is ${maintenance ? "under" : "out of"} maintenance`, { id, maintenance });
  }
  if (!task || before?.task === task) return;

  const { number, kind, state, why } = taskToJson(task);
  yield event("task", `The ${kind} of ${nameOf(id)} is ${state}${why && `: ${why}`}`, {
    id,
    number,
    task: kind,
    state,
    why,
  });
}
