/**
 * Derives a node's public status from the state of its driver and core.
 *
 * @module
 */
import {
  configurationOf,
  type Core,
  describeConfiguration,
  isRecentlyActive,
  lastIndex,
  lastTerm,
  latestConfiguration,
  type Member,
} from "../core/mod.ts";
import type { Driver } from "./driver.ts";
import type { Leadership, MemberStatus, RaftStatus } from "./types.ts";

export function statusOf({ core, applier, proposals, reads, queuedWrites }: Driver): RaftStatus {
  const { id, incarnation, role, term, leaderId, log } = core;
  const configuration = configurationOf(core);
  const leader = leaderId === 0 ? "no leader" : `leader ${leaderId}`;
  return {
    id,
    incarnation,
    ...leadershipOf(core),
    commitIndex: core.commit,
    appliedIndex: applier.applied,
    lastIndex: lastIndex(log),
    lastTerm: lastTerm(log),
    durableIndex: log.stableIndex,
    firstIndex: log.baseIndex + 1,
    snapshotIndex: core.snapshot?.index ?? 0,
    logSizeBytes: log.sizeBytes,
    configuration,
    members: configuration.members.map((member) => memberStatus(core, member)),
    queuedWrites,
    pendingProposals: proposals.size,
    pendingReads: reads.size,
    summary: `${role} in term ${term}, ${leader}, members ${describeConfiguration(configuration)}`,
  };
}

/** Returns only the leadership fields, without the cost of describing every member. */
export function leadershipOf({ role, term, leaderId, removedAt, configurations }: Core): Leadership {
  return { role, term, leaderId, removedAt, configurationIndex: latestConfiguration(configurations).index };
}

/** Only a leader tracks its members' progress, so on other nodes those fields are null. */
function memberStatus(core: Core, { id, incarnation, address, role }: Member): MemberStatus {
  const common = { id, incarnation, address, role, gone: core.gone.has(id) };
  if (core.leader && id === core.id) {
    // The leader itself is always in contact, and matches as far as its own log is durable.
    return { ...common, matchIndex: core.log.stableIndex, lastContactMs: 0, active: true };
  }
  const progress = core.leader?.progress.get(id);
  if (!progress) return { ...common, matchIndex: null, lastContactMs: null, active: null };
  return {
    ...common,
    matchIndex: progress.match,
    lastContactMs: core.nowMs - progress.lastContactMs,
    active: isRecentlyActive(core, progress),
  };
}
