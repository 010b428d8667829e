import {
  type EpochEndReason,
  failoverDeadlines,
  type MemberId,
  roleName,
  slotName,
} from "../../../../pg/cluster/mod.ts";
import {
  type AgentReport,
  type DurableState,
  EMPTY_DURABLE_STATE,
  type LocalView,
  type Logins,
  type Observation,
  type PolicyInput,
  type PolicySettings,
  type PrimaryReport,
  type PrimaryServer,
  type RenderedState,
  type StandbyServer,
} from "../../../../pg/policy/mod.ts";
import { copy, member } from "../cluster/state_kit.ts";
export type { RenderedState } from "../../../../pg/policy/mod.ts";
export {
  applyAccepted,
  applyRefused,
  copy,
  grantAt,
  grantCommand,
  grantedState,
  member,
  membersById,
  openState,
  rule,
  sealingState,
} from "../cluster/state_kit.ts";

/** An election timeout of 1 s, and a failover timeout of 5 s. */
export const POLICY_SETTINGS: PolicySettings = failoverDeadlines(1000, 5000);

/** The report of a standby of node 1 in epoch 1, at LSN 100. */
export function report(id: MemberId, patch: Partial<AgentReport> = {}): AgentReport {
  return {
    id,
    boot: "b",
    sequence: 1,
    pledge: 1,
    incarnation: id * 10,
    state: "streaming",
    role: "standby",
    sealed: 0,
    position: { epoch: 1, lsn: 100 },
    timeline: 2,
    replayLsn: 100,
    primary: null,
    following: { epoch: 1, upstream: 1, streaming: true, silentMs: 10, refused: false, unreachedMs: 0 },
    connectedMs: { 1: 0, 2: 0, 3: 0, 4: 0, 5: 0 },
    needsClone: false,
    readyForSwitchover: 0,
    config: { version: 0, pendingRestart: [], fault: null },
    trouble: null,
    ...patch,
  };
}

/** The report of a member that is sealed for epoch 2, at an LSN of epoch 1. */
export function sealedReport(id: MemberId, lsn: number, patch: Partial<AgentReport> = {}): AgentReport {
  return report(id, { pledge: 2, state: "sealed", sealed: 2, position: { epoch: 1, lsn }, following: null, ...patch });
}

/** The report of node 1 as the primary of epoch 1, with nodes 2 and 3 streaming. */
export function primaryReport(patch: Partial<PrimaryReport> = {}, others: Partial<AgentReport> = {}): AgentReport {
  return report(1, {
    state: "running",
    role: "primary",
    following: null,
    primary: {
      epoch: 1,
      flushLsn: 100,
      confirmedLsn: 0,
      probeLsn: 0,
      standbys: [2, 3].map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 })),
      absent: [],
      open: true,
      hasCheckpoint: true,
      switchover: 0,
      syncWaiters: 0,
      admitted: [],
      ...patch,
    },
    ...others,
  });
}

/** A member whose agent responds. */
export function alive(told: AgentReport | null, patch: Partial<Observation> = {}): Observation {
  const now = { silentMs: 0, absentMs: 10, sinceCommitMs: told?.primary ? 0 : Infinity };
  return { agent: "alive", report: told, ...now, ...patch };
}

/** A member whose agent refuses connections or does not respond. */
export function unheard(agent: "gone" | "silent", silentMs: number, told: AgentReport | null = null): Observation {
  const since = {
    silentMs,
    absentMs: silentMs,

    sinceCommitMs: silentMs,
  };
  return { agent, report: told, ...since, ...told?.primary && { asPrimary: told.primary } };
}

/** Builds the leader's policy input from observations by member id. */
export function policyInput(
  observations: Readonly<Record<number, Observation>>,
  patch: Partial<PolicyInput> = {},
): PolicyInput {
  return {
    observations: new Map(Object.entries(observations).map(([id, one]) => [Number(id), one])),
    settings: POLICY_SETTINGS,
    phaseMs: 10_000,
    raftMembers: [1, 2, 3],
    wallMs: 50_000,
    ...patch,
  };
}

/** A streaming standby that has caught up at LSN 100. */
export function standby(patch: Partial<StandbyServer> = {}): StandbyServer {
  return {
    kind: "standby",
    endLsn: 100,
    replayLsn: 100,
    replayDone: true,
    receiver: true,
    streaming: true,
    silentMs: 10,
    refused: false,
    timeline: 2,
    sessions: 0,
    isEndKnown: patch.streaming === false,
    isReplayBlocked: false,
    unreachedMs: 0,
    blockedMs: 0,
    unanswered: null,
    ...patch,
  };
}

/** A standby whose WAL receiver is stopped. */
export function cutStandby(patch: Partial<StandbyServer> = {}): StandbyServer {
  return standby({ receiver: false, streaming: false, ...patch });
}

/** A running primary at LSN 100. */
export function primaryServer(patch: Partial<PrimaryServer> = {}): PrimaryServer {
  return {
    kind: "primary",
    flushLsn: 100,
    timeline: 2,
    sessions: 0,
    standbys: [],
    absent: [],
    syncWaiters: 0,
    confirmedLsn: 0,
    probeLsn: 0,
    unanswered: null,
    failing: null,
    ...patch,
  };
}

/** A server that has the roles of `ids`, and sessions of `users`. */
export function loginsOf(ids: readonly MemberId[], users = ids): Logins {
  return { roles: new Map(ids.map((id) => [roleName(id), member(id).verifier])), users: users.map(roleName) };
}

/** The groups of a view. Their field names are unique, so a test can set a field without naming its group. */
const VIEW_GROUPS = [
  "instance",
  "health",
  "settings",
  "starts",
  "takeover",
  "checkpoints",
  "rejoin",
  "walFetch",
  "errors",
  "peers",
  "elapsed",
] as const;

type GroupedFields =
  & LocalView["instance"]
  & LocalView["health"]
  & LocalView["settings"]
  & LocalView["starts"]
  & LocalView["takeover"]
  & LocalView["checkpoints"]
  & LocalView["rejoin"]
  & LocalView["walFetch"]
  & LocalView["errors"]
  & LocalView["peers"]
  & LocalView["elapsed"];

/** Overrides for a view. `saved` and `rendered` may be partial. */
export type ViewPatch = Partial<Omit<LocalView, "saved" | "rendered"> & GroupedFields> & {
  readonly saved?: Partial<DurableState>;
  readonly rendered?: Partial<RenderedState>;
};

/** Returns a view with some fields replaced, each in the group that has it. */
export function patchView(view: LocalView, { saved, rendered, ...fields }: ViewPatch): LocalView {
  let next = { ...view, saved: { ...view.saved, ...saved }, rendered: { ...view.rendered, ...rendered } };
  for (const [name, value] of Object.entries(fields)) {
    const group = VIEW_GROUPS.find((group) => name in view[group]);
    if (!group && !(name in view)) throw new Error(`A view has no field ${name}`);
    next = group ? { ...next, [group]: { ...next[group], [name]: value } } : { ...next, [name]: value };
  }
  return next;
}

/** The local view of an idle standby of node 1 in epoch 1. */
export function testView(id: MemberId, { saved: savedPatch, ...patch }: ViewPatch = {}): LocalView {
  const saved: DurableState = {
    ...EMPTY_DURABLE_STATE,
    pledge: 1,
    incarnation: id * 10,
    epoch: 1,
    upstream: { id: 1, epoch: 1 },
    ...savedPatch,
    followed: savedPatch?.followed ?? savedPatch?.epoch ?? 1,
  };
  const view: LocalView = {
    id,
    data: { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: null },
    server: standby(),
    standing: "confirmed",
    isFirst: false,
    adopts: false,
    job: null,
    startedTask: 0,
    upgrade: null,
    instance: {
      slots: [1, 2, 3].filter((other) => other !== id).map(slotName),
      idleSlots: [],
      logins: loginsOf([1, 2, 3], []),
      hasOldHost: false,
      isShutDownExternally: false,
    },
    health: {
      freeBytes: Infinity,
      brokenLoginsMs: null,
      agentRefused: null,
      loginsRefused: null,
      areLoginsBlocked: false,
    },
    settings: { standbyList: "enforced", hasDrift: false, admitsRepair: false },
    config: { version: 0, pendingRestart: [], fault: null },
    starts: { failedStarts: 0, crashLoop: null, isHotStandbyDue: false, restartedEpoch: 0 },
    takeover: { barrier: 0, openFailure: null },
    checkpoints: { checkpointEpoch: 0, preparedSwitchover: 0, preparingSwitchover: 0 },
    rejoin: {
      reinit: "none",
      canRewind: true,
      rewindFailed: 0,
      jobFailure: null,
      couldNotStart: false,
      stall: null,
      mayHaveOldData: false,
    },
    walFetch: { mayFetchWal: false, fetchedFromLsn: 0, caughtUpLsn: 0 },
    errors: { failedSteps: 0, stepError: "", upkeepError: null },
    peers: {
      source: "checkpointed",
      isShutOut: false,
      cascade: null,
      upstreamOldestLsn: null,
      areCommitsWaiting: false,
      isCheckpointAwaited: false,
      isRejoinBlocked: false,
    },
    elapsed: {
      phaseMs: 500,
      ruleMs: 500,
      noProgressMs: 500,
      sinceLeaderContactMs: 0,
      unacknowledgedMs: 0,
      lostMs: 0,
      stuckMs: 0,
      mutualWaitMs: 0,
    },
    deadlines: POLICY_SETTINGS,
    saved,
    // The server is configured with the saved upstream.
    rendered: { hba: "open", rule: 0, upstream: saved.upstream },
  };
  return patchView(view, patch);
}

/** The local view of node 1 as the open, idle primary of epoch 1. */
export function primaryTestView(patch: ViewPatch = {}): LocalView {
  return testView(1, {
    server: primaryServer(),
    rendered: { hba: "open", rule: 1 },
    barrier: 1,
    ...patch,
    saved: { upstream: null, ...patch.saved },
  });
}

/** The kind of a decision's command. */
export function commandTypeOf({ command }: { readonly command: { readonly type: string } | null }): string | null {
  return command?.type ?? null;
}

/** The part of a report that says why the primary of an epoch has failed. */
export function failed(reason: EpochEndReason, epoch = 1, cause?: string): Pick<AgentReport, "failure"> {
  return { failure: { reason, epoch, detail: { kind: "stopped" }, ...cause && { cause } } };
}
