import { isDeepStrictEqual } from "node:util";
import { type ServerSentEventMessage, ServerSentEventStream } from "@std/http/server-sent-event-stream";
import { type NameOf, splitCommaList } from "../../../base/mod.ts";
import type { AgentReports } from "../../../pg/agent/mod.ts";
import { type ClusterPhase, type ClusterState, type DataMember, newestGrant, primaryId } from "../../../pg/cluster/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import type { Leadership, MemberStatus } from "../../../raft/mod.ts";
import { diffParameters, flattenConfigVersion } from "../../ha/config/cluster_config.ts";
import { describeEpochEnd } from "../../ha/messages/history.ts";
import { tagsToJson, taskToJson } from "../../ha/status/responses.ts";
import { AGENT_IS_SILENT } from "../../ha/schemas.ts";
import { CLUSTER } from "../../ha/state.ts";
import { type TroubleCode, troubleCodeOf, troubleTextOf } from "../../ha/messages/trouble.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { busyProblem, Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route } from "../../platform/http/route.ts";
import type { NOW_EVENT } from "../../platform/http/schemas.ts";
import { followStream } from "../../platform/http/streams.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { EVENT_KINDS, type EventDraft, type EventJournal } from "../../platform/observe/event_journal.ts";
import { HEALTH_API } from "../schemas.ts";

/** More are refused as busy. */
export const MAX_EVENT_SUBSCRIBERS = 200;
/** The delay before a client reconnects. */
const RETRY_MS = 1000;
const KEEP_ALIVE_INTERVAL_MS = 5000;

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

/** Writes changes of the node and the cluster to the journal. What the node replays at startup produces no events. */
export class EventRecorder {
  /** The last observed state. */
  seen: ObservedState;
  #replay: "behind" | "asking" | "caught up" = "behind";

  constructor(private readonly node: LocalNode, private readonly reports: Pick<AgentReports, "report" | "isLost">) {
    this.seen = {
      stage: "starting",
      waitingFor: null,
      isDiskFull: false,
      raft: null,
      members: [],
      postgres: new Map(),
      cluster: node.state(CLUSTER),
    };
  }

  /** Checks the node and the replicated state. Cheap if nothing has changed. */
  observe(): void {
    const { node } = this;
    const { stage, waitingFor, isDiskFull } = node;
    const raft = node.raftRuns ? node.raft.leadership() : null;
    const cluster = node.state(CLUSTER);
    const members = raft && raft.configurationIndex !== this.seen.raft?.configurationIndex
      ? node.raft.status().members
      : this.seen.members;
    if (this.#replay !== "caught up") this.seen = { ...this.seen, cluster, members };
    const { seen } = this;
    const isSame = seen.stage === stage && seen.isDiskFull === isDiskFull && seen.cluster === cluster &&
      isSameRaft(seen.raft, raft);
    if (!isSame) this.#take({ stage, waitingFor, isDiskFull, raft, members, cluster });
    if (this.#replay !== "behind" || !raft?.leaderId) return;
    this.#replay = "asking";
    // A linearizable read proves that all entries committed before it are applied.
    node.background.spawn(() =>
      node.raft.read(() => {
        this.seen = { ...this.seen, cluster: node.state(CLUSTER) };
        this.#replay = "caught up";
      }).catch(() => this.#replay = "behind")
    );
  }

  /** Also checks the agents' reports. */
  observeAll(): void {
    this.observe();
    const { seen, reports } = this;
    const postgres = new Map<number, ObservedPostgres>();
    let hasChanged = false;
    for (const id of seen.cluster.members.keys()) {
      const [former, report] = [seen.postgres.get(id), reports.report(id)];
      const now: ObservedPostgres | undefined = !report
        ? former
        : reports.isLost(id)
        ? { role: "none", state: "stopped", trouble: AGENT_IS_SILENT }
        : { ...report, trouble: troubleTextOf(seen.cluster, report), troubleCode: troubleCodeOf(report) };
      if (!now) continue;
      hasChanged ||= !isSamePostgres(former, now);
      postgres.set(id, now);
    }
    if (hasChanged) this.#take({ postgres });
  }

  #take(change: Partial<ObservedState>): void {
    const before = this.seen;
    this.seen = { ...before, ...change };
    for (const event of eventsBetween(before, this.seen, this.node.nameOf)) this.node.journal.record(event);
  }
}

function isSameRaft(one: Leadership | null, other: Leadership | null): boolean {
  return (["role", "term", "leaderId", "configurationIndex"] as const).every((field) =>
    one?.[field] === other?.[field]
  );
}

/** The words of a trouble hold times and positions that change with every report, so only its kind counts. */
function isSamePostgres(one: ObservedPostgres | undefined, other: ObservedPostgres): boolean {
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
function openPrimary(state: ClusterState): { id: number; epoch: number } {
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

/** The route that streams a node's events. */
export function eventRoutes(node: LocalNode, recorder: EventRecorder): Route[] {
  const streams = new EventStreams(node, () => observedStateToJson(recorder.seen));
  return bindRoutes(HEALTH_API, {
    "GET /v1/events": (query, { request }) => ({
      status: 200,
      contentType: "text/event-stream",
      text: "",
      stream: streams.follow(query, request).pipeThrough(new ServerSentEventStream()),
    }),
  });
}

/** Serves the journal's subscribers. Each is only a cursor into the journal, without a queue. */
export class EventStreams {
  #count = 0;

  /** `now` gives the first message of each stream. */
  constructor(
    private readonly node: Pick<LocalNode, "id" | "journal" | "signal">,
    private readonly now: () => object,
  ) {}

  follow(
    { last, kinds, once }: { readonly last: number; readonly kinds: string; readonly once: boolean },
    { headers, signal }: Pick<Request, "headers" | "signal">,
  ): ReadableStream<ServerSentEventMessage> {
    const { id, journal, signal: stopSignal } = this.node;
    const wanted = kindsOf(kinds);
    const known = headers.get("last-event-id");
    const position = known === null
      ? Math.max(journal.oldest() - 1, journal.last() - last)
      : positionOf(journal, known);
    if (this.#count >= MAX_EVENT_SUBSCRIBERS) {
      throw busyProblem(`${MAX_EVENT_SUBSCRIBERS} clients follow this node's events; end some, or ask another node`);
    }
    // Without a position, all retained events are sent.
    let isForeign = position === null;
    let after = position ?? journal.oldest() - 1;
    const message = (event: string, body: object): ServerSentEventMessage => ({
      event,
      id: `${journal.boot}-${after}`,
      data: JSON.stringify({ node: id, ...body }),
    });
    return followStream<ServerSentEventMessage>({
      signal,
      first: { ...message("now", this.now()), retry: RETRY_MS },
      keepAlive: () => ({ comment: "nothing new" }),
      next: (end) => {
        const lost = isForeign ? null : journal.oldest() - 1 - after;
        if (lost === null || lost > 0) {
          isForeign = false;
          after = journal.oldest() - 1;
          const detail = lost === null
            ? "Last-Event-ID is from another node or from an earlier start of this one, so events may be missing"
            : `${lost} events are not remembered any more`;
          return [message("lost", { lost, detail })];
        }
        while (after < journal.last()) {
          const one = journal.at(++after);
          if (one && wanted.includes(one.kind)) {
            return [message(one.kind, { at_ms: one.atMs, text: one.text, ...one.fields })];
          }
        }
        if (stopSignal.aborted) {
          end({
            event: "end",
            data: JSON.stringify({ code: "stopping", detail: "The node is stopping; follow another one" }),
          });
        } else if (once) end();
        return [];
      },
      subscribe: ({ changed, tick }) => {
        this.#count += 1;
        const unsubscribe = journal.onEvent(changed);
        const timer = setInterval(tick, KEEP_ALIVE_INTERVAL_MS);
        stopSignal.addEventListener("abort", changed);
        return () => {
          this.#count -= 1;
          unsubscribe();
          clearInterval(timer);
          stopSignal.removeEventListener("abort", changed);
        };
      },
    });
  }
}

function kindsOf(text: string): readonly string[] {
  const known: readonly string[] = EVENT_KINDS;
  const kinds = text === "" ? known : splitCommaList(text);
  const unknown = kinds.find((kind) => !known.includes(kind));
  if (unknown === undefined) return kinds;
  throw new Problem("bad_request", `kinds: there is no kind "${unknown}", but ${known.join(", ")}`);
}

/** Where a reconnecting client resumes. Null for an ID from another node, or from an earlier run of this one. */
function positionOf(journal: EventJournal, id: string): number | null {
  const [, boot, number] = /^([0-9a-f]{8})-(\d{1,15})$/.exec(id) ?? [];
  if (boot === undefined) {
    throw new Problem("bad_request", `Last-Event-ID "${id}" is not an event ID; leave it out to start over`);
  }
  const after = Number(number);
  return boot === journal.boot && after <= journal.last() ? after : null;
}

/** The current state, sent at the start of a stream. */
function observedStateToJson(
  { stage, raft, cluster, isDiskFull, members }: ObservedState,
): Omit<JsonOf<typeof NOW_EVENT>, "node"> {
  const { phase, paused, mode } = cluster;
  const grant = newestGrant(cluster);
  return {
    stage,
    leader_id: raft?.leaderId ?? 0,
    term: raft?.term ?? 0,
    role: raft?.role ?? null,
    members: members.map(({ id }) => id),
    disk_full: isDiskFull,
    phase: phase.kind,
    epoch: grant?.epoch ?? 0,
    primary: openPrimary(cluster).id,
    paused,
    mode,
  };
}
