import {
  type ClusterPhase,
  type ClusterState,
  type DatabaseNode,
  EMPTY_STATE,
  type Epoch,
  type MemberId,
  NO_TAGS,
} from "../../../../pg/cluster/mod.ts";
import type { AgentReport, Observation, Observations } from "../../../../pg/policy/mod.ts";

/** A member for {@linkcode routedState}. */
export function routedMember(id: MemberId, patch: Partial<DatabaseNode> = {}): DatabaseNode {
  return {
    id,
    host: "127.0.0.1",
    port: 5000 + id,
    version: "15.18",
    tags: NO_TAGS,
    incarnation: id * 10,
    counted: true,
    leaving: false,
    excluded: false,
    verifier: "",
    away: false,
    maintenance: false,
    task: null,
    ...patch,
  };
}

/** A cluster state in which `epoch` is granted to `winner`. It has three members by default. */
export function routedState(
  phase: ClusterPhase,
  { winner, epoch, startLsn = 0 }: { readonly winner: MemberId; readonly epoch: Epoch; readonly startLsn?: number },
  members: readonly DatabaseNode[] = [1, 2, 3].map((id) => routedMember(id)),
): ClusterState {
  return {
    ...EMPTY_STATE,
    phase,
    members: new Map(members.map((one) => [one.id, one])),
    grants: [{
      epoch,
      winner: { id: winner, incarnation: winner * 10 },
      timeline: epoch + 1,
      parent: epoch - 1,
      startLsn,
      promoted: true,
      proof: "standbys",
    }],
  };
}

export function openPhase(epoch: Epoch): ClusterPhase {
  return { kind: "open", epoch, switchover: null };
}

/** The phase of a failover attempt for an epoch. */
export function sealingPhase(epoch: Epoch): ClusterPhase {
  return { kind: "sealing", epoch, attempt: { kind: "automatic" }, catchUp: null };
}

const SILENT_REPORT: AgentReport = {
  id: 0,
  boot: "b",
  sequence: 1,
  pledge: 0,
  incarnation: 1,
  state: "streaming",
  role: "standby",
  sealed: 0,
  position: null,
  timeline: 2,
  replayLsn: 0,
  primary: null,
  following: null,
  needsClone: false,
  readyForSwitchover: 0,
  trouble: null,
  config: { version: 0, pendingRestart: [], fault: null },
};

/** The report of an epoch's primary at LSN 1000, open by default. */
export function routedPrimaryReport(id: MemberId, epoch: Epoch, open = true): Observation {
  return observed({
    ...SILENT_REPORT,
    id,
    state: "running",
    role: "primary",
    primary: {
      epoch,
      flushLsn: 1000,
      standbys: [],
      absent: [],
      open,
      hasCheckpoint: true,
      switchover: 0,
      syncWaiters: 0,
      confirmedLsn: 0,
      probeLsn: 0,
      admitted: [],
    },
  });
}

/** The report of a standby that streams in an epoch. */
export function routedStandbyReport(id: MemberId, epoch: Epoch, patch: Partial<AgentReport> = {}): Observation {
  return observed({
    ...SILENT_REPORT,
    id,
    replayLsn: 1000,
    following: { epoch, upstream: 1, streaming: true, silentMs: 0, refused: false, unreachedMs: 0 },
    ...patch,
  });
}

function observed(report: AgentReport): Observation {
  return { agent: "alive", silentMs: 0, absentMs: 0, sinceCommitMs: 0, report };
}

/** Indexes observations by member id. */
export function reportsByMember(...all: readonly (readonly [MemberId, Observation])[]): Observations {
  return new Map(all);
}
