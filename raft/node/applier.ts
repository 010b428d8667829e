import { type Core, type Entry, entryAt, type Index } from "../core/mod.ts";
import type { RaftOperation } from "../ports.ts";
import { callStateMachine, type DriverPorts } from "./ports.ts";
import {
  onProposalApplied,
  onSessionExpired,
  onSessionOpened,
  type Proposals,
} from "./proposals.ts";
import {
  admitCommand,
  type CommandId,
  createSessionTable,
  decodeSessionCommand,
  openSession,
  type SessionTable,
  storeSessionResult,
} from "./sessions.ts";

/** The number of entries applied before yielding to the event loop. */
const APPLY_BATCH_ENTRIES = 512;

/** This node's apply progress and client sessions. The rest of the replicated state is in the state machine. */
export interface Applier {
  applied: Index;
  sessions: SessionTable;
  /** Whether a snapshot is being restored. No entry is applied meanwhile. */
  restoring: boolean;
  /** Counts restores, so that a superseded restore can stop without effect. */
  restores: number;
}

/** Makes an applier that has applied nothing. */
export function createApplier(): Applier {
  return {
    applied: 0,
    sessions: createSessionTable(),
    restoring: false,
    restores: 0,
  };
}

/**
 * Applies a bounded number of committed entries.
 *
 * @returns Whether committed entries remain.
 */
export function applyCommitted(
  applier: Applier,
  core: Core,
  ports: DriverPorts,
  proposals: Proposals,
): boolean {
  if (applier.restoring || applier.applied >= core.commit) return false;
  const startedAtMs = ports.nowMs();
  const from = applier.applied;
  const to = Math.min(core.commit, from + APPLY_BATCH_ENTRIES);
  while (applier.applied < to) {
    const entry = entryAt(core.log, applier.applied + 1);
    ports.observer.applying?.(entry);
    if (entry.kind === "command") {
      applyEntry(applier, ports, proposals, entry, startedAtMs);
    }
    applier.applied = entry.index;
  }
  ports.observer.applied?.(to - from, ports.nowMs() - startedAtMs);
  return applier.applied < core.commit;
}

function applyEntry(
  applier: Applier,
  ports: DriverPorts,
  proposals: Proposals,
  entry: Entry,
  nowMs: number,
): void {
  const command = decodeSessionCommand(entry.data);
  if (command.kind === "open_session") {
    openSession(applier.sessions, command.session, entry.index);
    onSessionOpened(proposals, command.session);
    return;
  }
  const { id, operation } = command;
  const admission = admitCommand(applier.sessions, id, entry.index);
  if (admission.kind === "expired") {
    onSessionExpired(proposals, id.session);
    return;
  }
  const result = admission.kind === "duplicate"
    ? admission.result
    : applyNew(applier, ports, entry, id, operation);
  if (result === null || id.session !== proposals.session) return;
  onProposalApplied(proposals, ports, id.sequence, entry.index, result, nowMs);
}

/** Applies a new operation. A failure stops the node: skipping the entry would make this replica diverge. */
function applyNew(
  applier: Applier,
  ports: DriverPorts,
  entry: Entry,
  id: CommandId,
  operation: RaftOperation,
): Uint8Array {
  const { machine } = ports;
  const what = `on entry ${entry.index} of term ${entry.term} ` +
    `(${operation.kind}, ${operation.data.length} bytes)`;
  const result = callStateMachine(what, () => {
    const answer = machine.applyOperation(operation, entry.index, entry.term);
    const last = machine.getLastAppliedIndex();
    if (last === entry.index) return answer;
    throw new Error(`its last applied index is ${last} afterwards`);
  });
  storeSessionResult(applier.sessions, id, result);
  return result;
}
