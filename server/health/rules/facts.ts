/**
 * The input of the health rules, and predicates that several rules share. service/fact_collector.ts assembles it.
 *
 * @module
 */
import type { NameOf } from "../../../base/mod.ts";
import type { BackupProblem } from "../../../pg/backup/archive/mod.ts";
import type { HistoryRecord, NamedHbaRule, Upgrade } from "../../../pg/cluster/mod.ts";
import type { LinkRemedy, PrimaryLinkFault } from "../../../pg/policy/mod.ts";
import type { BackupJobJson } from "../../backup/schemas.ts";
import type { UnroutableRule } from "../../cluster_config/hba.ts";
import type { JobJson } from "../../operations/schemas.ts";
import type { RunsAs } from "../../platform/http/schemas.ts";
import type { ExpiringToken } from "../../platform/tokens.ts";
import type { MoveRisks } from "../../router/search/move_risks.ts";
import type { MemberJson } from "../../status/schemas.ts";
import type { Examination } from "../measure/facts.ts";
import type { ClusterView } from "../status.ts";
import type { Work } from "./planned_work.ts";

export const DAY_MS = 86_400_000;
export const MB = 1024 ** 2;
/** The fraction of a limit from which its use is reported. */
export const BUSY_SHARE = 0.8;

/** A member's current state, and whatever has been measured of it. */
export type MemberFacts = MemberJson & Partial<Examination> & {
  /** The upstream to which an otherwise healthy standby cannot connect. */
  readonly unreachableUpstream?: number | null;
  /** Whether it is a standby that only waits for a change of primary to complete. */
  readonly awaitsPrimary?: boolean;
  /** Whether `ctl node stop` keeps its PostgreSQL stopped. */
  readonly isKeptStopped?: boolean;
  /** How long its agent or its postmaster has recently waited for a CPU. */
  readonly cpuWaitMs?: number;
  /** How the node is deployed, which determines the commands that findings suggest. */
  readonly runs?: RunsAs | undefined;
};

/** The operations that are running, scheduled or past. */
interface OperationFacts {
  /** The changes of primary, oldest first. */
  readonly history: readonly HistoryRecord[];
  /** The planned operations whose side effects are not faults. */
  readonly work: Work;
  readonly jobs: readonly JobJson[];
  /** The major upgrade that has not ended. */
  readonly upgrade:
    | Pick<
      Upgrade,
      "stage" | "isDryRun" | "primary" | "formerMajor" | "to" | "kept" | "steps" | "isAnalyzed" | "failedAnalyses"
    >
    | null;
  readonly backupJob: BackupJobJson | null;
  readonly backupProblems: readonly BackupProblem[];
}

/** The state of credentials and access rules. */
interface AccessFacts {
  /** Whether a former member may know the cluster secret, which is still valid. */
  readonly isSecretExposed: boolean;
  readonly expiringTokens: readonly ExpiringToken[];
  /** The pg_hba rules whose clients cannot log in through a router. */
  readonly unroutable: readonly UnroutableRule[];
}

/** The situation of the node that evaluates the rules. It determines the advice when there is no quorum. */
interface LocalNodeFacts {
  readonly isRemoved: boolean;
  /** Whether it was removed with a lost site, and may have commits that the cluster lacks. */
  readonly hasUnsavedCommits: boolean;
  /** Its site, if another site has voters. */
  readonly secondSite: string | undefined;
}

/** What is collected only for `pgraft ctl health doctor`. */
interface DoctorFacts {
  /** The cluster's pg_hba rules; undefined before the bootstrap. */
  readonly hba: readonly NamedHbaRule[] | undefined;
  /** What would keep sessions from surviving a switchover; undefined if the primary did not respond. */
  readonly risks: MoveRisks | undefined;
}

/** All that the rules read. */
export interface Facts extends ClusterView, OperationFacts, AccessFacts, LocalNodeFacts {
  readonly members: readonly MemberFacts[];
  readonly nowMs: number;
  /** Also resolves the names of removed nodes. */
  readonly nameOf: NameOf;
  /** How many standbys may be promoted; null with fewer than two database nodes. */
  readonly candidates: number | null;
  /** What to do about an outage or a lack of fault tolerance, if there is specific advice. */
  readonly serviceHint: string | null;
  /** What the standbys' checks of the primary have found, and whether moving the primary would help. */
  readonly primaryLink: (PrimaryLinkFault & { readonly remedy: LinkRemedy }) | null;
  /** Whether a standby that the other nodes can connect to could be promoted. */
  readonly hasReachableSuccessor: boolean;
  /** The size of the key-value store. */
  readonly keys: { readonly bytes: number; readonly quotaBytes: number };
  /** Why the webhook's last delivery failed; null if it did not. */
  readonly webhookFailure: string | null;
  /** Null unless the doctor is running. */
  readonly doctor: DoctorFacts | null;
}

/** Whether an upgrade has stopped the servers on purpose. */
export function isUpgradePause({ upgrade }: Facts): boolean {
  return upgrade?.stage === "paused" || upgrade?.stage === "committed";
}

/** Whether a running node's disks or PostgreSQL have not been measured. PostgreSQL is not queried during a failover. */
export function lacksMeasurement(member: MemberFacts, { primary }: Pick<Facts, "primary">): boolean {
  if (!isServing(member)) return false;
  const areDisksMeasured = member.disks?.every(({ usage }) => usage);
  if (!areDisksMeasured) return true;

  const isQueried = primary !== null && (member.open === true || member.state === "streaming");
  return isQueried && !member.server;
}

/** Whether every node is running, and none reports an error or a wait. */
export function areAllNodesHealthy(members: readonly MemberFacts[]): boolean {
  return members.every((member) => isServing(member) && !member.status_message);
}

/**
 * Whether a majority of the voters is missing. The service status is preferred, because `has_quorum` is also false
 * during an ordinary election.
 */
export function lacksQuorum({ service, has_quorum }: Facts): boolean {
  return service ? service.code === "no_quorum" : !has_quorum;
}

export function megabytes(bytes: number): string {
  return `${Math.round(bytes / MB)} MB`;
}

/** Finds a member by ID; undefined if there is no ID or no such member. */
export function memberOf({ members }: Facts, id?: number | null): MemberFacts | undefined {
  return members.find((member) => member.id === id);
}

/** Whether a member's PostgreSQL is up. For a witness, whether the node is reachable. */
export function isServing({ state }: MemberJson): boolean {
  return state === "running" || state === "streaming";
}

/** The members that take part in a failover, which are all but the read replicas. */
export function failoverMembers({ members }: Facts): MemberFacts[] {
  return members.filter(({ read_replica }) => !read_replica);
}
