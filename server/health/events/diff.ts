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
  type DataMember,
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
export const RAFT_ROLE_WORDS: Readonly<Record<string, string>> = {
  follower: "a follower",
  pre_candidate: "asking for an election",
  candidate: "a candidate",
  leader: "the leader",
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

/** The words of a trouble hold times and positions that change with every report, so only its kind counts. */
export function isSamePostgres(one: ObservedPostgres | undefined, other: ObservedPostgres): boolean {
  const kindOf = ({ trouble, troubleCode }: ObservedPostgres): unknown => trouble === null ? null : troubleCode;
  return one?.role === other.role && one.state === other.state && kindOf(one) === kindOf(other);
}

function event(kind: EventDraft["kind"], text: string, fields: EventDraft["fields"]): EventDraft {
  return { kind, text, fields };
}

/** The events between two observed states, in reporting order. */
export function eventsBetween(before: ObservedState, after: ObservedState, nameOf: NameOf): EventDraft[] {
  return [
    ...nodeEvents(nameOf, before, after),
    ...before.cluster === after.cluster ? [] : clusterEvents(nameOf, before.cluster, after.cluster),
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
    const { leaderId, term, role, configurationIndex: index } = raft;
    const was = before.raft;
    // A leader's re-election in a later term is an event too.
    const isSame = was?.leaderId === leaderId && (leaderId === 0 || was.term === term);
    if (!isSame && (leaderId !== 0 || was)) {
      yield event(
        "leader",
        leaderId === 0 ? `No leader is known, in term ${term}` : `${nameOf(leaderId)} leads in term ${term}`,
        { leader_id: leaderId, term },
      );
    }
    if (was?.role !== role) {
      yield event("raft_role", `This node is ${RAFT_ROLE_WORDS[role]}, in term ${term}`, { role, term });
    }
    if (index !== 0 && index !== was?.configurationIndex) {
      yield* groupEvents(nameOf, before.members, after.members, index);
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

function* groupEvents(
  nameOf: NameOf,
  before: ObservedState["members"],
  after: ObservedState["members"],
  index: number,
): Generator<EventDraft> {
  const added = after.filter(({ id }) => !before.some((one) => one.id === id));
  const removed = before.filter(({ id }) => !after.some((one) => one.id === id));
  const changed = after.filter(({ id, role, address }) =>
    before.some((one) => one.id === id && (one.role !== role || one.address !== address))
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
  for (const [id, now] of postgres) {
    if (isSamePostgres(before.postgres.get(id), now)) continue;
    const { role, state, trouble } = now;
    const what = role === "none" ? "" : ` as ${role}`;
    const why = trouble === null ? "" : `: ${trouble}`;
    yield event("postgres", `PostgreSQL of ${nameOf(id)} is ${state}${what}${why}`, { id, role, state, trouble });
  }
}

function* clusterEvents(nameOf: NameOf, before: ClusterState, after: ClusterState): Generator<EventDraft> {
  const phase = phaseEvent(nameOf, after.phase);
  if (!isDeepStrictEqual(before.phase, after.phase)) yield phase;
  const [former, primary] = [openPrimary(before), openPrimary(after)];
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
    const wasOpen = before.history.some((one) => one.epoch === epoch && one.openedAtMs !== null);
    if (openedAtMs === null || wasOpen) continue;
    const whom = from === 0 ? nameOf(to) : `${nameOf(to)} after ${nameOf(from)}`;
    yield event("failover", `The ${kind} to epoch ${epoch} is complete: ${whom}`, {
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
    yield* dataMemberEvents(nameOf, id, before.members.get(id), after.members.get(id));
  }

  const [was, is] = [before.configs.at(-1), after.configs.at(-1)];
  if (!is || was?.version === is.version) return;
  // Only names: a parameter's value may be secret.
  const changed = diffParameters(was ? flattenConfigVersion(was) : {}, flattenConfigVersion(is)).map(({ name }) =>
    name
  );
  const { version, author, comment } = is;
  yield event("config", `Version ${version} of the configuration: ${changed.join(", ") || "no change"}`, {
    version,
    author,
    comment,
    changed,
  });
}

function phaseEvent(nameOf: NameOf, phase: ClusterPhase): EventDraft {
  const epoch = "epoch" in phase ? phase.epoch : 0;
  const say = (text: string, more = {}): EventDraft => event("phase", text, { phase: phase.kind, epoch, ...more });
  switch (phase.kind) {
    case "unformed":
      return say("There is no database yet");
    case "bootstrapping": {
      const { bootstrapNode, attempt } = phase;
      return say(`${nameOf(bootstrapNode)} makes the database, attempt ${attempt}`, { bootstrapNode, attempt });
    }
    case "sealing": {
      const { attempt: { kind }, catchUp } = phase;
      const how = kind === "planned"
        ? "for a switchover"
        : kind === "upgrade"
        ? "for a major upgrade"
        : kind === "restart"
        ? "for a restart"
        : kind === "forced"
        ? "for a forced failover"
        : "because the primary is lost";
      const waits = catchUp ? `; ${nameOf(catchUp.target.id)} catches up from ${nameOf(catchUp.source.id)}` : "";
      return say(`Every member seals for epoch ${epoch}, ${how}${waits}`, { attempt: kind });
    }
    case "granted":
      return say(`Epoch ${epoch} is granted; its primary promotes`);
    case "open":
      return say(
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

function* dataMemberEvents(nameOf: NameOf, id: number, was?: DataMember, is?: DataMember): Generator<EventDraft> {
  if (was === is) return;
  const say = (change: string, text: string): EventDraft =>
    event("data_member", `${nameOf(id)} ${text}`, { id, change });
  if (!is) return yield say("gone", "is no member any more");
  if (!was) yield say("there", "is a member with PostgreSQL");
  const { away, maintenance, task } = is;
  if ((was?.away ?? false) !== away) {
    yield away
      ? say("away", "was stopped and left its PostgreSQL running")
      : say("back", "manages its PostgreSQL again");
  }
  if (!was?.leaving && is.leaving) yield say("leaving", "is about to leave");
  const tags = tagsToJson(is.tags);
  if (was && JSON.stringify(tagsToJson(was.tags)) !== JSON.stringify(tags)) {
    yield event("tags", `The tags of ${nameOf(id)} changed`, { id, tags });
  }
  if ((was?.maintenance ?? false) !== maintenance) {
    yield event("maintenance", `${nameOf(id)} is ${maintenance ? "under" : "out of"} maintenance`, { id, maintenance });
  }
  if (!task || was?.task === task) return;
  const { number, kind, state, why } = taskToJson(task);
  yield event("task", `The ${kind} of ${nameOf(id)} is ${state}${why && `: ${why}`}`, {
    id,
    number,
    task: kind,
    state,
    why,
  });
}
