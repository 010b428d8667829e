import { present } from "../../../base/mod.ts";
import {
  type Configuration,
  type Core,
  decodeConfiguration,
  EMPTY_CONFIGURATION,
  type Entry,
  entryAt,
  entrySize,
  type Incarnation,
  type Index,
  lastIndex,
  memberOf,
  type Message,
  type NodeId,
  type Term,
  termAt,
} from "../../../raft/mod.ts";

/** Thrown when the simulated cluster violates an invariant. */
export class Violation extends Error {
  override readonly name = "Violation";
}

interface KnownEntry {
  readonly data: Uint8Array;
  readonly kind: string;
  readonly prevTerm: Term;
}

/** The history of the whole cluster, against which every node is checked. */
export interface RaftChecks {
  /** The leader of each term. */
  readonly leaders: Map<Term, NodeId>;
  /** The vote of each incarnation in each term. */
  readonly votes: Map<string, NodeId>;
  /** Every entry ever seen, by term and index, to check the log matching property. */
  readonly entries: Map<string, KnownEntry>;
  /** The committed entries, by index - 1. */
  readonly committed: Entry[];
  /** The term of the leader that committed each entry, by index - 1. */
  readonly committedIn: Term[];
  /** The nodes that granted a pre-vote, by candidate and term. */
  readonly preVotes: Map<string, Set<NodeId>>;
  /** The latest committed configuration and its index. */
  configuration: Configuration;
  configurationIndex: Index;
  membershipChanges: number;
  /** How far each node's log, commit index and state machine were checked since its last start. */
  readonly seen: Map<NodeId, NodeView>;
  leaderChanges: number;
}

interface NodeView {
  term: Term;
  commit: Index;
  applied: Index;
  wasLeader: boolean;
  /** The last log entry that was checked. */
  logIndex: Index;
  logTerm: Term;
  /** The incarnations that have sent it a message. */
  readonly heard: Set<Incarnation>;
}

/** Creates an empty history. */
export function createRaftChecks(): RaftChecks {
  return {
    leaders: new Map(),
    votes: new Map(),
    entries: new Map(),
    committed: [],
    committedIn: [],
    preVotes: new Map(),
    configuration: EMPTY_CONFIGURATION,
    configurationIndex: 0,
    membershipChanges: 0,
    seen: new Map(),
    leaderChanges: 0,
  };
}

/** Resets a starting node's progress to the state on its disk. */
export function noteStart(checks: RaftChecks, core: Core, applied: Index): void {
  checks.seen.set(core.id, {
    term: core.term,
    commit: 0,
    applied,
    wasLeader: false,
    logIndex: core.log.baseIndex,
    logTerm: core.log.baseTerm,
    heard: new Set(),
  });
}

/** Checks a node's changes since the last call against the cluster's history. */
export function checkNode(checks: RaftChecks, core: Core, applied: Index): void {
  const view = present(checks.seen.get(core.id), "the view of a node");
  checkTerm(core, view);
  checkLog(checks, core, view);
  checkCommit(checks, core, view);
  checkLeader(checks, core, view);
  if (applied > core.commit) {
    fail(core, `applied ${applied} beyond its commit index`);
  }
}

function checkTerm(core: Core, view: NodeView): void {
  if (core.term < view.term) fail(core, `term went back from ${view.term}`);
  if (core.commit < view.commit) {
    fail(core, `commit index went back from ${view.commit}`);
  }
  view.term = core.term;
}

/** Each new entry, and its previous term, must equal other nodes' entry at that index and term. */
function checkLog(checks: RaftChecks, core: Core, view: NodeView): void {
  const { log } = core;
  const last = lastIndex(log);
  const unchanged = termAt(log, view.logIndex) === view.logTerm;
  const from = Math.max(log.baseIndex, unchanged ? view.logIndex : view.commit);
  for (let index = from + 1; index <= last; index++) {
    const entry = entryAt(log, index);
    const prevTerm = termAt(log, index - 1) ?? 0;
    const key = `${entry.term}:${index}`;
    const known = checks.entries.get(key);
    if (!known) {
      const { data, kind } = entry;
      checks.entries.set(key, { data, kind, prevTerm });
    } else if (known.prevTerm !== prevTerm || known.kind !== entry.kind || !sameBytes(known.data, entry.data)) {
      fail(core, `entry ${index} of term ${entry.term} differs from another's`);
    }
  }
  view.logIndex = last;
  view.logTerm = termAt(log, last) ?? 0;
}

function checkCommit(checks: RaftChecks, core: Core, view: NodeView): void {
  const { committed } = checks;
  const from = Math.max(view.commit, core.log.baseIndex);
  for (let index = from + 1; index <= core.commit; index++) {
    const entry = entryAt(core.log, index);
    const known = committed[index - 1];
    if (!known && committed.length === index - 1) {
      noteCommitted(checks, entry, core.term);
    } else if (known?.term !== entry.term) {
      fail(core, `committed entry ${index} has term ${entry.term}, another's ${known?.term}`);
    }
  }
  view.commit = core.commit;
}

function noteCommitted(checks: RaftChecks, entry: Entry, term: Term): void {
  checks.committed.push(entry);
  checks.committedIn.push(term);
  if (entry.kind !== "configuration") return;
  checks.configuration = decodeConfiguration(entry.data);
  checks.configurationIndex = entry.index;
  checks.membershipChanges += 1;
}

function checkLeader(checks: RaftChecks, core: Core, view: NodeView): void {
  if (core.role !== "leader") {
    view.wasLeader = false;
    return;
  }
  const other = checks.leaders.get(core.term);
  if (other !== undefined && other !== core.id) {
    fail(core, `leads a term that ${other} led`);
  }
  const isMember = memberOf(checks.configuration, core.id) !== undefined;
  if (!isMember && core.commit >= checks.configurationIndex) {
    fail(core, "leads a group that it is no member of");
  }
  if (view.wasLeader && other !== undefined) return;
  view.wasLeader = true;
  if (other === undefined) checks.leaderChanges += 1;
  checks.leaders.set(core.term, core.id);
  const last = committedBefore(checks, core.term);
  const committed = checks.committed[last - 1];
  if (committed && termAt(core.log, last) !== committed.term) {
    if (last > core.log.baseIndex) {
      fail(core, `leads without the committed entry ${last}`);
    }
  }
}

/**
 * Returns the last index committed in an earlier term. A delayed vote can elect the leader of an old term after a
 * later leader has committed more. That stale leader lacks those entries, but commits nothing.
 */
function committedBefore({ committedIn }: RaftChecks, term: Term): Index {
  let last = committedIn.length;
  while (last > 0 && (committedIn[last - 1] ?? 0) >= term) last--;
  return last;
}

/** Recomputes the incrementally maintained counters and compares them. */
export function checkCounters(core: Core): void {
  const { log, leader } = core;
  let total = 0;
  let uncommitted = 0;
  for (const entry of log.entries) {
    total += entrySize(entry);
    if (entry.index > core.commit) uncommitted += entrySize(entry);
  }
  if (total !== log.sizeBytes) {
    fail(core, `counts ${log.sizeBytes} bytes of log, has ${total}`);
  }
  if (!leader) return;
  if (uncommitted !== leader.uncommittedBytes) {
    fail(core, `counts ${leader.uncommittedBytes} uncommitted bytes, has ${uncommitted}`);
  }
  for (const progress of leader.progress.values()) {
    const inflight = progress.inflight.reduce((sum, { bytes }) => sum + bytes, 0);
    if (inflight !== progress.inflightBytes) {
      fail(core, `counts ${progress.inflightBytes} bytes in flight, has ${inflight}`);
    }
    if (progress.match >= progress.next || progress.match > lastIndex(log)) {
      fail(core, `matches ${progress.match} of ${progress.id}, sends ${progress.next} next`);
    }
  }
}

/** The state of a node that survives a crash. */
export interface DurableRaftState {
  readonly lastIndex: Index;
  readonly term: Term;
  readonly votedFor: NodeId;
}

/**
 * Checks that a message acknowledges only durable state, and answers only an incarnation that has asked.
 *
 * @param checks The cluster's history.
 * @param durable The sender's durable state.
 * @param voters The voters in the sender's configuration; null if it is no longer a candidate.
 */
export function checkMessage(
  checks: RaftChecks,
  message: Message,
  durable: DurableRaftState,
  voters: readonly NodeId[] | null,
): void {
  const { from, term, kind, toIncarnation } = message;
  // A read's answer may wait until the configuration has changed, and its loss is only a timeout.
  if (
    kind.endsWith("_response") && kind !== "read_index_response" && !checks.seen.get(from)?.heard.has(toIncarnation)
  ) {
    throw new Violation(`Node ${from} answers an incarnation of ${message.to} that has not asked`);
  }
  switch (message.kind) {
    case "append_response":
      if (!message.ok || message.index <= durable.lastIndex) return;
      // A later leader may have replaced the entries before they were written. No quorum can acknowledge those, because
      // its members would have refused that leader their votes.
      if (term < durable.term) return;
      throw new Violation(`Node ${from} acknowledges ${message.index} but only ${durable.lastIndex} is durable`);
    case "vote_response":
      if (message.granted) checkVote(checks, message, message.to, durable);
      return;
    case "pre_vote_response": {
      if (!message.granted) return;
      const key = `${message.to}:${term}`;
      const granted = checks.preVotes.get(key) ?? new Set();
      checks.preVotes.set(key, granted.add(from));
      return;
    }
    case "vote": {
      checkVote(checks, message, from, durable);
      if (message.transfer || !voters) return;
      const granted = checks.preVotes.get(`${from}:${term}`);
      const willing = voters.filter((id) => id === from || granted?.has(id));
      if (willing.length * 2 > voters.length) return;
      throw new Violation(`Node ${from} stands for term ${term} though no majority is willing`);
    }
  }
}

function checkVote(
  checks: RaftChecks,
  { from, fromIncarnation, term }: Message,
  candidate: NodeId,
  durable: DurableRaftState,
): void {
  const key = `${from}/${fromIncarnation}:${term}`;
  const before = checks.votes.get(key);
  if (before !== undefined && before !== candidate) {
    throw new Violation(`Node ${from} votes for ${candidate} in term ${term}, where it voted for ${before}`);
  }
  checks.votes.set(key, candidate);
  const kept = durable.term > term || (durable.term === term && durable.votedFor === candidate);
  if (!kept) {
    throw new Violation(`Node ${from} votes in term ${term}, which a crash would lose`);
  }
}

/** An entry that is applied must be the next, and the committed one. */
export function checkApply(checks: RaftChecks, core: Core, entry: Entry): void {
  const view = present(checks.seen.get(core.id), "the view of a node");
  if (entry.index !== view.applied + 1) {
    fail(core, `applies ${entry.index} after ${view.applied}`);
  }
  view.applied = entry.index;
  const committed = checks.committed[entry.index - 1];
  if (committed && committed.term !== entry.term) {
    fail(core, `applies another entry ${entry.index} than was committed`);
  }
}

/** Records that a node installed a snapshot. */
export function noteInstalled(checks: RaftChecks, core: Core, index: Index): void {
  const view = present(checks.seen.get(core.id), "the view of a node");
  view.applied = Math.max(view.applied, index);
}

/** If two logs have the same term at an index, all earlier entries that both hold must be equal. */
export function checkLogsMatch(cores: readonly Core[]): void {
  for (const one of cores) {
    for (const other of cores) {
      if (one.id < other.id) compareLogs(one, other);
    }
  }
}

function compareLogs(one: Core, other: Core): void {
  const from = Math.max(one.log.baseIndex, other.log.baseIndex);
  let index = Math.min(lastIndex(one.log), lastIndex(other.log));
  while (index > from && termAt(one.log, index) !== termAt(other.log, index)) {
    index--;
  }
  for (; index > from; index--) {
    const a = entryAt(one.log, index);
    const b = entryAt(other.log, index);
    if (a.term !== b.term || !sameBytes(a.data, b.data)) {
      fail(one, `log differs from that of ${other.id} at ${index}`);
    }
  }
}

function sameBytes(a: Uint8Array, b: Uint8Array): boolean {
  if (a === b) return true;
  return a.length === b.length && a.every((byte, i) => byte === b[i]);
}

function fail(core: Core, what: string): never {
  throw new Violation(`Node ${core.id} (${core.role}, term ${core.term}) ${what}`);
}
