import {
  type Configuration,
  configurationOf,
  type Core,
  type Index,
  memberOf,
  type NodeId,
  type Term,
  termAt,
  votersOf,
} from "../../../raft/mod.ts";
import { Violation } from "./checks.ts";
import type { SimDisk } from "./disk.ts";

/** The tolerance factor on a leader's timeouts, which allows for clock drift. */
const NOTICE_RATIO = 1.15;

/** When a node last heard from each peer, and since when it has led with the same configuration. */
export interface LeaderRecord {
  readonly heardAtMs: Map<NodeId, number>;
  term: Term;
  configurationIndex: Index;
  sinceMs: number;
  /** The commit index at the start of the node's leadership, and at the last check. */
  firstCommit: Index;
  lastCommit: Index;
}

/** Creates the record for a starting process. */
export function createLeaderRecord(): LeaderRecord {
  return { heardAtMs: new Map(), term: 0, configurationIndex: 0, sinceMs: 0, firstCommit: 0, lastCommit: 0 };
}

/**
 * Compares a node's stable index and its followers' match indexes with the actual disks. This catches a wrong index
 * at once, before it loses an entry.
 *
 * @param diskOf Each node's disk.
 */
export function checkDurableIndexes(core: Core, diskOf: (id: NodeId) => SimDisk | undefined): void {
  const { log } = core;
  const own = diskOf(core.id);
  if (own && !holds(own, log.stableIndex, termAt(log, log.stableIndex))) {
    fail(core, `takes entry ${log.stableIndex} for durable, which it is not`);
  }
  for (const { id, match } of core.leader?.progress.values() ?? []) {
    const disk = diskOf(id);
    const member = memberOf(configurationOf(core), id);
    if (!disk || disk.identity.incarnation !== member?.incarnation) continue;
    // A follower in a later term may have truncated entries that it acknowledged to this leader.
    if (disk.hardState.term > core.term) continue;
    if (!holds(disk, match, termAt(log, match))) {
      fail(core, `believes that ${id} holds entry ${match}, which it does not`);
    }
  }
}

function holds(disk: SimDisk, index: Index, term: Term | null): boolean {
  if (index <= disk.baseIndex || term === null) return true;
  return disk.entries[index - disk.baseIndex - 1]?.term === term;
}

/**
 * A leader must step down if it hears from no majority or its disk hangs (dissertation §6.2).
 *
 * @param core The node.
 * @param record The node's record, which this function updates.
 * @param nowMs The true time.
 */
export function checkLeaderStepsDown(core: Core, record: LeaderRecord, disk: SimDisk, nowMs: number): void {
  if (core.role !== "leader") return;
  const { electionTimeoutMs, diskStallTimeoutMs } = core.options;
  const pendingMs = disk.pending ? nowMs - disk.pendingSinceMs : 0;
  if (pendingMs > (diskStallTimeoutMs + electionTimeoutMs) * NOTICE_RATIO) {
    fail(core, `leads though its disk hangs since ${Math.round(pendingMs)} ms`);
  }
  const configurationIndex = core.configurations.at(-1)?.index ?? 0;
  const same = record.term === core.term && record.configurationIndex === configurationIndex;
  if (record.term !== core.term) record.firstCommit = core.commit;
  if (!same) {
    record.term = core.term;
    record.configurationIndex = configurationIndex;
    record.sinceMs = nowMs;
  }
  const voters = votersOf(configurationOf(core));
  const recent = voters.filter((id) => {
    const heardAtMs = record.heardAtMs.get(id) ?? 0;
    const sinceMs = nowMs - Math.max(record.sinceMs, heardAtMs);
    return id === core.id || sinceMs <= electionTimeoutMs * NOTICE_RATIO;
  });
  if (recent.length * 2 <= voters.length) {
    fail(core, "leads though it heard from no majority for too long");
  }
  const overdueMs = core.nowMs - (core.leader?.transfer?.deadlineMs ?? Infinity);
  if (overdueMs > electionTimeoutMs) fail(core, "does not end a transfer");
}

/**
 * A leader commits only entries that a majority of disks holds. Until it commits an entry of its own term, it commits
 * nothing and does not change the membership (paper §5.4.2, dissertation §4.1).
 *
 * @param record The node's record, which this function updates.
 * @param diskOf Each node's disk.
 */
export function checkCommits(core: Core, record: LeaderRecord, diskOf: (id: NodeId) => SimDisk | undefined): void {
  const { leader, commit, log } = core;
  if (!leader || record.term !== core.term) return;
  const { termStartIndex } = leader;
  const configurationIndex = core.configurations.at(-1)?.index ?? 0;
  if (commit < termStartIndex) {
    if (commit > record.firstCommit) {
      fail(core, `commits entry ${commit} of an older term by counting`);
    }
    if (configurationIndex >= termStartIndex) {
      fail(core, "changes the membership before it committed in its term");
    }
    return;
  }
  if (commit === record.lastCommit) return;
  record.lastCommit = commit;
  // The next membership change may have been appended in the same step.
  const held = core.configurations.some(({ configuration }) =>
    isHeld(configuration, commit, termAt(log, commit), diskOf)
  );
  if (!held) fail(core, `commits entry ${commit}, which no majority holds`);
}

function isHeld(
  { members }: Configuration,
  index: Index,
  term: Term | null,
  diskOf: (id: NodeId) => SimDisk | undefined,
): boolean {
  const voters = members.filter(({ role }) => role !== "learner");
  const holders = voters.filter(({ id, incarnation }) => {
    const disk = diskOf(id);
    // A wiped disk may have held the entry.
    if (disk?.identity.incarnation !== incarnation) return true;
    return holds(disk, index, term);
  });
  return holders.length * 2 > voters.length;
}

/** One change of membership at a time, and the newest one in the log is in force (paper §6). */
export function checkConfigurations(core: Core, committed: Index): void {
  const open = core.configurations.filter(({ index }) => index > committed);
  if (open.length > 1) fail(core, "has two changes of membership under way");
  const latest = core.configurations.at(-1)?.index ?? 0;
  const { entries, baseIndex } = core.log;
  const newest = entries.findLast(({ kind }) => kind === "configuration");
  if (newest ? newest.index !== latest : latest > baseIndex) {
    fail(core, `follows the configuration at ${latest}, not that of its log`);
  }
}

function fail(core: Core, what: string): never {
  throw new Violation(`Node ${core.id} (${core.role}, term ${core.term}) ${what}`);
}
