import { every, systemClock } from "../../base/mod.ts";
import {
  type ClusterPhase,
  type ClusterState,
  currentPrimary,
  type DataMember,
  type HistoryRecord,
  type MemberTask,
  newestGrant,
} from "../../pg/cluster/mod.ts";
import type { Leadership } from "../../raft/mod.ts";
import { diffParameters, flattenConfigVersion } from "../ha/cluster_config.ts";
import type { Ha } from "../ha/ha.ts";
import { tagsToJson } from "../ha/responses.ts";
import { CLUSTER } from "../ha/state.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type {
  EventDraft,
  EventJournal,
} from "../platform/observe/event_journal.ts";
import {
  RAFT_TIMING,
  type RaftTimingSettings,
} from "../platform/state/parts.ts";

/** The poll interval for changes without a notification, such as an agent that went silent. */
const POLL_INTERVAL_MS = 500;

/** The state that the recorder observes. All getters except `members` are cheap. */
export interface EventSources {
  stage(): string;
  waitingFor(): string | null;
  isDiskFull(): boolean;
  /** Null while Raft is not running. */
  leadership(): Leadership | null;
  members(): readonly ObservedMember[];
  cluster(): ClusterState;
  settings(): RaftTimingSettings;
  /** The reported state of a member's PostgreSQL; null without a report. */
  postgres(id: number): ObservedPostgres | null;
}

/** Records state changes in a journal. */
export interface EventRecorder {
  /** Checks the node and the cluster for changes. Cheap if there are none. */
  observe(): void;
  /** Checks the agents' reports for changes. */
  observePostgres(): void;
  /** Marks the log replay at startup as complete. Every later change is an event. */
  caughtUp(): void;
  /** The last observed state. */
  observedState(): ObservedState;
}

/**
 * Creates an event recorder. Replicated state that the node finds at startup, or replays until it has caught up,
 * produces no events.
 *
 * @param journal Receives the events.
 * @param sources The state to observe.
 */
export function createEventRecorder(
  journal: EventJournal,
  sources: EventSources,
): EventRecorder {
  let seen: ObservedState = {
    stage: "starting",
    waitingFor: null,
    isDiskFull: false,
    raft: null,
    members: [],
    cluster: sources.cluster(),
    settings: sources.settings(),
    postgres: new Map(),
  };
  let isCaughtUp = false;

  /** Until the node has caught up, adopt the replicated state without events. */
  const takeAsIs = (): void => {
    if (isCaughtUp) return;
    seen = {
      ...seen,
      cluster: sources.cluster(),
      settings: sources.settings(),
    };
  };
  const take = (after: ObservedState): void => {
    const before = seen;
    seen = after;
    for (const event of eventsBetween(before, after)) journal.record(event);
  };
  return {
    observedState: () => seen,
    caughtUp(): void {
      takeAsIs();
      isCaughtUp = true;
    },
    observe(): void {
      takeAsIs();
      if (isSame(seen, sources)) return;
      const raft = sources.leadership();
      const isNewGroup = raft !== null &&
        raft.configurationIndex !== seen.raft?.configurationIndex;
      const members = isNewGroup ? sources.members() : seen.members;
      // Do not report existing members as added.
      if (!isCaughtUp) seen = { ...seen, members };
      take({
        ...seen,
        stage: sources.stage(),
        waitingFor: sources.waitingFor(),
        isDiskFull: sources.isDiskFull(),
        raft,
        members,
        cluster: sources.cluster(),
        settings: sources.settings(),
      });
    },
    observePostgres(): void {
      const heard = changedPostgres(seen, sources);
      if (heard) take({ ...seen, postgres: heard });
    },
  };
}

function isSame(seen: ObservedState, sources: EventSources): boolean {
  const raft = sources.leadership();
  return seen.stage === sources.stage() &&
    seen.isDiskFull === sources.isDiskFull() &&
    seen.cluster === sources.cluster() &&
    seen.settings === sources.settings() && isSameRaft(seen.raft, raft);
}

function isSameRaft(
  one: Leadership | null,
  other: Leadership | null,
): boolean {
  if (one === null || other === null) return one === other;
  return one.role === other.role && one.term === other.term &&
    one.leaderId === other.leaderId &&
    one.configurationIndex === other.configurationIndex;
}

/** Returns the state of every member's PostgreSQL if any changed, else null. */
function changedPostgres(
  seen: ObservedState,
  sources: EventSources,
): Map<number, ObservedPostgres> | null {
  let hasChanged = false;
  const heard = new Map<number, ObservedPostgres>();
  for (const id of seen.cluster.members.keys()) {
    const former = seen.postgres.get(id);
    const now = sources.postgres(id) ?? former;
    if (!now) continue;
    hasChanged ||= !former || !isSamePostgres(former, now);
    heard.set(id, now);
  }
  return hasChanged ? heard : null;
}

/** Creates the recorder that writes state changes to the node's journal. The caller polls it. */
export function createNodeEventRecorder({ node, reports }: Ha): EventRecorder {
  const { raft, machine } = node;
  const recorder = createEventRecorder(node.journal, {
    stage: () => node.stage,
    waitingFor: () => node.waitingFor,
    isDiskFull: () => node.isDiskFull,
    leadership: () => node.raftRuns ? raft.leadership() : null,
    members: () => raft.status().members,
    cluster: () => machine.get(CLUSTER),
    settings: () => machine.get(RAFT_TIMING),
    postgres(id): ObservedPostgres | null {
      const report = reports.report(id);
      if (!report) return null;
      if (!reports.isLost(id)) return report;
      const trouble = "Its agent does not answer";
      return { role: "none", state: "stopped", trouble };
    },
  });
  const catchUp = createCatchUpCheck(node, recorder);
  return {
    ...recorder,
    observe(): void {
      recorder.observe();
      catchUp();
    },
  };
}

/** A linearizable read proves that all entries committed before it are applied. */
function createCatchUpCheck(
  node: LocalNode,
  recorder: EventRecorder,
): () => void {
  let state: "behind" | "asking" | "caught up" = "behind";
  return () => {
    const { raft, raftRuns } = node;
    if (state !== "behind" || !raftRuns) return;
    if (raft.leadership().leaderId === 0) return;
    state = "asking";
    raft.read(() => recorder.caughtUp()).then(
      () => {
        state = "caught up";
      },
      () => {
        state = "behind";
      },
    );
  };
}

/** Polls for state changes until the node stops. */
export function startEventPolling(
  node: LocalNode,
  recorder: EventRecorder,
): void {
  const look = (): void => {
    recorder.observe();
    recorder.observePostgres();
  };
  look();
  const timer = every(systemClock(), POLL_INTERVAL_MS, look);
  node.signal.addEventListener("abort", timer.cancel, { once: true });
}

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
function isSamePostgres(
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

/**
 * Derives events from the difference between two states of the PostgreSQL cluster.
 *
 * @param before The earlier state.
 * @param after The later state.
 */
function clusterEvents(
  before: ClusterState,
  after: ClusterState,
): EventDraft[] {
  if (before === after) return [];
  return [
    ...phaseEvents(before.phase, after.phase),
    ...primaryEvents(before, after),
    ...failoverEvents(before.history, after.history),
    ...pauseAndModeEvents(before, after),
    ...dataMemberEvents(before, after),
    ...configEvents(before, after),
  ];
}

function phaseEvents(before: ClusterPhase, after: ClusterPhase): EventDraft[] {
  const [was, is] = [phaseText(before), phaseText(after)];
  if (was.text === is.text) return [];
  return [{ kind: "phase", ...is }];
}

function phaseText(
  phase: ClusterPhase,
): Pick<EventDraft, "text" | "fields"> {
  const { kind } = phase;
  switch (kind) {
    case "unformed":
      return {
        text: "There is no database yet",
        fields: { phase: kind, epoch: 0 },
      };
    case "founding": {
      const { founder, attempt } = phase;
      return {
        text: `Node ${founder} makes the database, attempt ${attempt}`,
        fields: { phase: kind, epoch: 0, founder, attempt },
      };
    }
    case "sealing": {
      const { epoch, attempt, catchUp } = phase;
      const how = attempt.kind === "planned"
        ? "for a switchover"
        : attempt.kind === "forced"
        ? "for a forced failover"
        : "because the primary is lost";
      const waits = catchUp
        ? `; node ${catchUp.target.id} catches up from node ${catchUp.source.id}`
        : "";
      return {
        text: `Every member seals for epoch ${epoch}, ${how}${waits}`,
        fields: { phase: kind, epoch, attempt: attempt.kind },
      };
    }
    case "granted":
      return {
        text: `Epoch ${phase.epoch} is granted; its primary promotes`,
        fields: { phase: kind, epoch: phase.epoch },
      };
    case "open": {
      const { epoch, handover } = phase;
      return {
        text: handover
          ? `A switchover from the primary of epoch ${epoch} is prepared`
          : `The primary of epoch ${epoch} is open for clients`,
        fields: { phase: kind, epoch, handover: handover !== null },
      };
    }
  }
}

/** The open primary; 0 while there is none. */
function openPrimary(state: ClusterState): { id: number; epoch: number } {
  const { phase } = state;
  if (phase.kind !== "open") return { id: 0, epoch: 0 };
  return { id: currentPrimary(state)?.id ?? 0, epoch: phase.epoch };
}

function primaryEvents(
  before: ClusterState,
  after: ClusterState,
): EventDraft[] {
  const [was, is] = [openPrimary(before), openPrimary(after)];
  if (was.id === is.id && was.epoch === is.epoch) return [];
  const timeline = is.id === 0 ? 0 : newestGrant(after)?.timeline ?? 0;
  return [{
    kind: "primary",
    text: is.id === 0
      ? "No primary is open"
      : `Node ${is.id} is the primary, in epoch ${is.epoch}`,
    fields: { ...is, timeline },
  }];
}

/** Reports completed changes of primary. */
function failoverEvents(
  before: readonly HistoryRecord[],
  after: readonly HistoryRecord[],
): EventDraft[] {
  const wasOpen = new Set(
    before.filter(({ openedAtMs }) => openedAtMs !== null)
      .map(({ epoch }) => epoch),
  );
  return after.filter(({ epoch, openedAtMs }) =>
    openedAtMs !== null && !wasOpen.has(epoch)
  ).map(({ epoch, kind, reason, detail, from, to, lostAtMs, openedAtMs }) => {
    const tookMs = (openedAtMs ?? lostAtMs) - lostAtMs;
    const whom = from === 0 ? `node ${to}` : `node ${to} after node ${from}`;
    return {
      kind: "failover",
      text: `The ${kind} to epoch ${epoch} is complete: ${whom}`,
      fields: { epoch, kind, reason, detail, from, to, took_ms: tookMs },
    };
  });
}

function pauseAndModeEvents(
  before: ClusterState,
  after: ClusterState,
): EventDraft[] {
  const events: EventDraft[] = [];
  const { paused, mode } = after;
  if (before.paused !== paused) {
    const text = paused
      ? "Automatic failover is paused"
      : "Automatic failover is resumed";
    events.push({ kind: "paused", text, fields: { paused } });
  }
  if (before.mode !== mode) {
    const text = `The synchronous mode is ${mode}`;
    events.push({ kind: "mode", text, fields: { mode } });
  }
  return events;
}

function dataMemberEvents(
  before: ClusterState,
  after: ClusterState,
): EventDraft[] {
  const ids = new Set([...before.members.keys(), ...after.members.keys()]);
  return [...ids].flatMap((id) => {
    const [was, is] = [before.members.get(id), after.members.get(id)];
    if (was === is) return [];
    if (!is) return [dataMember(id, "gone", "is no member any more")];
    return [
      ...was ? [] : [dataMember(id, "there", "is a member with PostgreSQL")],
      ...oneMemberEvents(was ?? null, is),
    ];
  });
}

function dataMember(id: number, change: string, text: string): EventDraft {
  const fields = { id, change };
  return { kind: "data_member", text: `Node ${id} ${text}`, fields };
}

function oneMemberEvents(
  was: DataMember | null,
  is: DataMember,
): EventDraft[] {
  const { id } = is;
  const events: EventDraft[] = [];
  if ((was?.away ?? false) !== is.away) {
    events.push(
      is.away
        ? dataMember(id, "away", "was stopped and left its PostgreSQL running")
        : dataMember(id, "back", "manages its PostgreSQL again"),
    );
  }
  if (!was?.leaving && is.leaving) {
    events.push(dataMember(id, "leaving", "is about to leave"));
  }
  const tags = tagsToJson(is.tags);
  if (was && JSON.stringify(tagsToJson(was.tags)) !== JSON.stringify(tags)) {
    const text = `The tags of node ${id} changed`;
    events.push({ kind: "tags", text, fields: { id, tags } });
  }
  if ((was?.maintenance ?? false) !== is.maintenance) {
    const text = `Node ${id} is ${
      is.maintenance ? "under" : "out of"
    } maintenance`;
    const fields = { id, maintenance: is.maintenance };
    events.push({ kind: "maintenance", text, fields });
  }
  if (is.order && was?.order !== is.order) {
    events.push(orderEvent(id, is.order));
  }
  return events;
}

function orderEvent(
  id: number,
  { number, kind, outcome }: MemberTask,
): EventDraft {
  const state = outcome === null
    ? "under way"
    : outcome.done
    ? "done"
    : "refused";
  const why = outcome?.why ?? "";
  return {
    kind: "order",
    text: `The ${kind} of node ${id} is ${state}${why && `: ${why}`}`,
    fields: { id, number, order: kind, state, why },
  };
}

/** Reports names only: a parameter's value may be secret. */
function configEvents(before: ClusterState, after: ClusterState): EventDraft[] {
  const [was, is] = [before.configs.at(-1), after.configs.at(-1)];
  if (!is || was?.version === is.version) return [];
  const changed = diffParameters(
    was ? flattenConfigVersion(was) : {},
    flattenConfigVersion(is),
  ).map(({ name }) => name);
  const { version, author, comment } = is;
  return [{
    kind: "config",
    text: `Version ${version} of the configuration: ${
      changed.join(", ") || "no change"
    }`,
    fields: { version, author, comment, changed },
  }];
}

/** A member of the Raft group. */
interface ObservedMember {
  readonly id: number;
  readonly role: string;
  readonly address: string;
}

/** The reported state of a member's PostgreSQL. */
export interface ObservedPostgres {
  readonly role: string;
  readonly state: string;
  /** A description of the current problem, or null. */
  readonly trouble: string | null;
}

/** One node's view of all state whose changes are events. */
export interface ObservedState {
  readonly stage: string;
  readonly waitingFor: string | null;
  /** Null while Raft is not running. */
  readonly raft: Leadership | null;
  readonly members: readonly ObservedMember[];
  readonly cluster: ClusterState;
  readonly settings: RaftTimingSettings;
  readonly isDiskFull: boolean;
  /** By member id. */
  readonly postgres: ReadonlyMap<number, ObservedPostgres>;
}
