/**
 * Recognises findings that are expected side effects of a bootstrap, a join or a switchover. They are marked with
 * `is_expected`, so that planned operations are not reported as faults.
 *
 * @module
 */
import { type ClusterState, countsForQuorum, type DatabaseNode, type MemberId } from "../../../pg/cluster/mod.ts";
import type { FindingCode } from "../../status/finding_schemas.ts";
import type { MemberJson } from "../../status/schemas.ts";

/** How long each operation may take before its side effects count as faults. */
const BOOTSTRAP_MS = 120_000;
const SWITCHOVER_MS = 30_000;
/** After a switchover, the standbys need a moment to follow the new primary. */
const FOLLOW_MS = 10_000;

/** The findings that a bootstrap or a switchover causes. */
const EXPECTED_CODES: readonly FindingCode[] = ["not_writable", "degraded", "no_candidate", "server", "state_unknown"];

/** The planned operations that are in progress and not overdue. */
export interface Work {
  /** Whether it concerns all members, as a bootstrap and a switchover do. */
  readonly isForAll: boolean;
  /** The nodes that are being cloned for the first time, or catch up after that. */
  readonly joining: readonly MemberId[];
}

/** Derives the operations in progress from the replicated state. */
export function workOf({ history, members }: ClusterState, nowMs: number, uptimeMs: number): Work {
  const joining = [...members.values()].filter(isJoining).map(({ id }) => id);
  const record = history.at(-1);
  // Without a history, this node's uptime approximates the age of the bootstrap.
  if (!record) return { isForAll: uptimeMs < BOOTSTRAP_MS, joining };

  // The record's time is from the leader's clock. Without the absolute value, a clock that is far ahead would excuse
  // faults for that much longer.
  const ageMs = Math.abs(nowMs - record.detectedAtMs);
  const isChanging = record.openedAtMs === null || nowMs - record.openedAtMs < FOLLOW_MS;
  switch (record.kind) {
    case "bootstrap":
      return { isForAll: ageMs < BOOTSTRAP_MS && (isChanging || joining.length > 0), joining };
    case "switchover":
      return { isForAll: ageMs < SWITCHOVER_MS && isChanging, joining };
    default:
      return { isForAll: false, joining };
  }
}

/** Whether a node has no data directory yet, or will become a synchronous standby once it has caught up. */
function isJoining(member: DatabaseNode): boolean {
  if (member.incarnation === null) return true;
  // `counted` is set once a new standby has caught up. Ask whether that is all that keeps it out of the quorum.
  return !member.counted && countsForQuorum({ ...member, counted: true });
}

/** Whether a member's PostgreSQL is on its way to serving, and nothing has gone wrong. */
export function isStartingNormally({ status_message, status_code, state }: MemberJson): boolean {
  // The code `work` marks a progress message, as opposed to an error.
  if (status_message) return status_code === "in_progress";
  // A `waiting` standby has stopped streaming for a change of primary.
  return state !== "stopped" && state !== "failed" && state !== "waiting";
}

/** Whether a planned operation explains a finding. It never explains a node that is unreachable or has failed. */
export function isCausedByWork(
  { isForAll, joining }: Work,
  members: readonly MemberJson[],
  code: FindingCode,
  subject?: MemberJson,
): boolean {
  const isJoiningNormally = (member: MemberJson): boolean => joining.includes(member.id) && isStartingNormally(member);
  // A joining node's PostgreSQL is not expected to serve yet.
  if (code === "server" && subject && isJoiningNormally(subject)) return true;

  // Commits have no standby to wait for while all standbys are still joining.
  const standbys = members.filter(({ kind, role }) => kind === "database" && role !== "primary");
  if (code === "degraded" && standbys.length > 0 && standbys.every(isJoiningNormally)) return true;

  // A bootstrap or switchover interrupts the whole cluster, but must not mask a node that fails meanwhile.
  const areAllAlive = members.every(({ state, status_code }) => state !== "failed" && status_code !== "unreachable");
  return isForAll && areAllAlive && EXPECTED_CODES.includes(code);
}
