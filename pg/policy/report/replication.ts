/**
 * The parts of an agent's report that describe streaming replication. Both ends report on each stream, because either
 * may be hung or cut off without knowing it.
 *
 * The write probe is a periodic test commit by the agent.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { type DataDirId, type Epoch, hasDataDir, type MemberId, type ProposedRule } from "../../cluster/mod.ts";

/** One standby as seen by the primary. */
export interface StandbyView {
  /** The data directory that the connection's `application_name` identifies. */
  readonly copy: DataDirId;
  /** False if the standby is disconnected, or is behind and has flushed nothing for an election timeout. */
  readonly streaming: boolean;
  readonly flushLsn: Lsn;
}

/** The primary's part of a report. */
export interface PrimaryReport {
  readonly epoch: Epoch;
  readonly flushLsn: Lsn;
  /** The end of the newest record that enough standbys of the sync rule are known to have flushed; 0 for none. */
  readonly confirmedLsn: Lsn;
  /** The end of the newest acknowledged write probe. Each advance is evidence that a commit could succeed. */
  readonly probeLsn: Lsn;
  /** Set while PostgreSQL responds to no query. `standbys` and `absent` are then stale. */
  readonly isUnresponsive?: true;
  /** Set while the write probe gets no answer, although its deadline may not have passed. */
  readonly isStalled?: true;
  /** Set while PostgreSQL assigns no transaction IDs, because of wraparound. */
  readonly lacksIds?: true;
  /** Set while the data or WAL disk is full. The write probe may still succeed, in a reused WAL segment. */
  readonly isDiskFull?: true;
  readonly standbys: readonly StandbyView[];
  /**
   * How long each standby of the sync rule has not been streaming. For one never seen, the time counts from the start.
   */
  readonly absent: readonly { readonly id: MemberId; readonly ms: number }[];
  /** Whether the primary accepts client connections. */
  readonly open: boolean;
  /** Whether a checkpoint has run since the promotion. Before it, pg_rewind may wrongly find nothing to do. */
  readonly hasCheckpoint: boolean;
  /** The number of the switchover whose checkpoint is done; 0 for none. */
  readonly switchover: number;
  /** The number of sessions whose commit waits for synchronous standbys. */
  readonly syncWaiters: number;
  /** The fingerprints of the members' replication passwords that the primary accepts. */
  readonly admitted: readonly string[];
}

/** A standby's report on its upstream. */
export interface FollowReport {
  readonly epoch: Epoch;
  readonly upstream: MemberId;
  readonly streaming: boolean;
  /** The time since the last message, including keepalives. */
  readonly silentMs: number;
  /** Whether the upstream's port refuses connections. */
  readonly refused: boolean;
  /** How long the standby has failed to get WAL; 0 if it gets some, or if the cause is local to the standby. */
  readonly unreachedMs: number;
}

/** Whether enough standbys stream for commits to continue under a rule. */
export function isMet(rule: ProposedRule, standbys: readonly StandbyView[]): boolean {
  const confirming = standbys.filter((standby) => standby.streaming && hasDataDir(rule.standbys, standby.copy));
  return confirming.length >= rule.required;
}
