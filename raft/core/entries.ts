/**
 * Appends, truncates and commits entries, and keeps the state that is derived from the log in step: the configuration
 * history, the leader's count of uncommitted bytes, and the writes in flight.
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";
import {
  type ConfigurationAt,
  configurationAt,
  decodeConfiguration,
  memberOf,
  truncateConfigurations,
} from "./configuration.ts";
import { appendNew, appendToLog, entryAt, entrySize, lastIndex, truncateLog } from "./log.ts";
import type { Core, LeaderState } from "./state.ts";
import type { Entry, EntryKind, Index } from "./types.ts";

/** Appends a new entry on the leader. A configuration takes effect at once (paper §6). */
export function appendAsLeader(core: Core, leader: LeaderState, kind: EntryKind, data: Uint8Array): Entry {
  invariant(core.role === "leader", `a ${core.role} can't create entries`);
  const entry = appendNew(core.log, core.term, kind, data);
  leader.uncommittedBytes += entrySize(entry);
  noteConfiguration(core, entry);
  return entry;
}

/** Appends an entry that the leader sent. */
export function appendReceived(core: Core, entry: Entry): void {
  appendToLog(core.log, entry);
  noteConfiguration(core, entry);
}

/** Makes an appended configuration the current one, without waiting for its commit. */
function noteConfiguration(core: Core, entry: Entry): void {
  if (entry.kind !== "configuration") return;
  const configuration = decodeConfiguration(entry.data);
  core.configurations.push({ index: entry.index, configuration });
}

/**
 * Drops the entries from `index` on, which conflict with the leader's, and their configurations. The same indexes may
 * be written again, so writes in flight no longer count as making them durable.
 */
export function truncateFrom(core: Core, index: Index): void {
  invariant(index > core.commit, `entry ${index} is committed (up to ${core.commit}) and can't be dropped`);
  truncateLog(core.log, index);
  truncateConfigurations(core.configurations, index);
  for (const persist of core.persists) persist.lastIndex = Math.min(persist.lastIndex, index - 1);
}

/** Advances the commit index, which never decreases. The caller has established that `index` is committed. */
export function advanceCommit(core: Core, index: Index): void {
  invariant(index <= lastIndex(core.log), `can't commit ${index} beyond the log's end ${lastIndex(core.log)}`);
  if (index <= core.commit) return;
  if (core.leader) {
    for (let i = core.commit + 1; i <= index; i++) core.leader.uncommittedBytes -= entrySize(entryAt(core.log, i));
  }

  const before = configurationAt(core.configurations, core.commit);
  core.commit = index;
  const after = configurationAt(core.configurations, index);
  if (after.index > before.index) updateRemovedAt(core, before, after);
}

/**
 * Updates `removedAt` from the newly committed configuration. A node that reuses an ID replays the removal of its
 * predecessor, so the incarnation (the random ID of a node's log store) must match too.
 */
function updateRemovedAt(core: Core, before: ConfigurationAt, after: ConfigurationAt): void {
  const wasMember = memberOf(before.configuration, core.id)?.incarnation === core.incarnation;
  const isMember = memberOf(after.configuration, core.id)?.incarnation === core.incarnation;
  if (wasMember && !isMember) core.removedAt = after.index;
  if (isMember) core.removedAt = 0;
}

/** Computes a new leader's uncommitted bytes from its log. */
export function recountUncommitted(core: Core, leader: LeaderState): void {
  leader.uncommittedBytes = 0;
  for (let i = core.commit + 1; i <= lastIndex(core.log); i++) {
    leader.uncommittedBytes += entrySize(entryAt(core.log, i));
  }
}
