import { type ClusterState, countsForQuorum, type DataMember, type MemberId } from "../../../pg/cluster/mod.ts";
import type { MemberJson } from "../../ha/schemas.ts";

/** How long each kind of work may take before what it causes is shown as a fault. */
const BOOTSTRAP_MS = 120_000;
const SWITCHOVER_MS = 30_000;
/** After a switchover, the standbys need a moment to follow the new primary. */
const FOLLOW_MS = 10_000;

/** Work that was asked for and is on time. */
export interface Work {
  /** Whether it concerns all members, as a bootstrap and a switchover do. */
  readonly isForAll: boolean;
  /** The members that get their first copy, or catch up after that. */
  readonly joining: readonly MemberId[];
}

/** Without a database, this node's uptime stands for the age of the bootstrap. */
export function workOf({ history, members }: ClusterState, nowMs: number, uptimeMs: number): Work {
  const joining = [...members.values()].filter(isJoining).map(({ id }) => id);
  const record = history.at(-1);
  if (!record) return { isForAll: uptimeMs < BOOTSTRAP_MS, joining };
  const { kind, detectedAtMs, openedAtMs } = record;
  // That time is from the leader's clock, which may be far ahead.
  const ageMs = Math.abs(nowMs - detectedAtMs);
  const isChanging = nowMs - (openedAtMs ?? nowMs) < FOLLOW_MS;
  const isForAll = kind === "bootstrap"
    ? ageMs < BOOTSTRAP_MS && (isChanging || joining.length > 0)
    : kind === "switchover" && ageMs < SWITCHOVER_MS && isChanging;
  return { isForAll, joining };
}

function isJoining(member: DataMember): boolean {
  return member.incarnation === null || !member.counted && countsForQuorum({ ...member, counted: true });
}

/** Whether a member's PostgreSQL is on its way to serving, and nothing has gone wrong. */
export function isComingUp({ trouble, trouble_code: code, state }: MemberJson): boolean {
  return trouble ? code === "work" : state !== "stopped" && state !== "failed" && state !== "sealed";
}

/** Whether work explains a finding. It never explains a member that is silent or has failed. */
export function isCausedByWork(
  { isForAll, joining }: Work,
  members: readonly MemberJson[],
  code: string,
  about?: MemberJson,
): boolean {
  const isOnItsWay = (member: MemberJson): boolean => joining.includes(member.id) && isComingUp(member);
  if (code === "server" && about && isOnItsWay(about)) return true;
  const standbys = members.filter(({ kind, role }) => kind === "data" && role !== "primary");
  if (code === "degraded" && standbys.length > 0 && standbys.every(isOnItsWay)) return true;
  const isSound = members.every(({ state, trouble_code }) => state !== "failed" && trouble_code !== "silent");
  return isForAll && isSound && ["not_writable", "degraded", "no_candidate", "server", "unmeasured"].includes(code);
}
