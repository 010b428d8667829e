import type { KvChange } from "./kv_history.ts";
import type { KvRange } from "./kv_operation.ts";
import { type KvState, recordBytes, spanOf } from "./kv_state.ts";

/** The number of changes scanned per call. The last revision is always completed. */
const MAX_SCANNED_CHANGES = 1024;
/** The size of the changes per call, not counting the last revision. This much is buffered for a stalled watcher. */
const MAX_CHANGES_BYTES = 64 * 1024;

/** The key range and start revision for `KvMachine.changes`. */
export interface KvChangesOptions extends KvRange {
  /** The revision after which to begin. */
  readonly after: number;
}

/** The matching changes of one revision. */
export interface KvRevision {
  readonly revision: number;
  readonly changes: readonly KvChange[];
}

/** Changes in the order of their revisions. */
export type KvChanges =
  /** This member no longer has the requested revision; `oldest` is the first that it has. */
  | { readonly type: "compacted"; readonly oldest: number }
  | {
    readonly type: "changes";
    /** The revisions with matching changes. No revision is split. */
    readonly revisions: readonly KvRevision[];
    /** The last revision that this result covers. */
    readonly through: number;
  };

/**
 * Finds the next changes after a revision.
 *
 * @param state The store.
 * @param options The key range and start revision.
 * @returns Whole revisions, in order.
 */
export function readKvChanges(
  state: KvState,
  options: KvChangesOptions,
): KvChanges {
  const { history } = state;
  const { after } = options;
  if (after < history.floor()) {
    return { type: "compacted", oldest: history.floor() + 1 };
  }
  const { start, end } = spanOf(options);
  const revisions: { revision: number; changes: KvChange[] }[] = [];
  let through = after;
  let looked = 0;
  let bytes = 0;
  for (const change of history.after(after)) {
    const { key, value, modRevision } = change.after;
    if (modRevision > through) {
      if (looked >= MAX_SCANNED_CHANGES || bytes >= MAX_CHANGES_BYTES) {
        return { type: "changes", revisions, through };
      }
      through = modRevision;
    }
    looked += 1;
    if (key < start || (end !== null && key >= end)) continue;
    bytes += recordBytes(key, value);
    const last = revisions.at(-1);
    if (last?.revision === modRevision) last.changes.push(change);
    else revisions.push({ revision: modRevision, changes: [change] });
  }
  through = Math.max(after, state.revision);
  return { type: "changes", revisions, through };
}
