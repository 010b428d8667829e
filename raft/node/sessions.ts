/**
 * Client sessions, which make a proposal safe to resend (Raft dissertation, §6.3), and their snapshot encoding.
 *
 * A resent command may be committed twice. So each carries its session and a sequence number, and every member caches
 * the result until the proposer acknowledges it. A duplicate gets the cached result, and is not applied.
 *
 * @module
 */
import { dataViewOf, invariant, SequenceMap } from "../../base/mod.ts";
import type { Index } from "../core/mod.ts";
import type { CommandId } from "./session_command.ts";

/** The maximum number of sessions. The least recently used one, by log index, is evicted first. */
const MAX_SESSIONS = 1024;
/** How many commands of a session may be without an acknowledged result. */
export const SESSION_WINDOW = 16384;

// In a snapshot, a session is a header followed by its results. The objects give the offsets of the fields.
const SESSION_HEADER_BYTES = 28;
const SESSION = { id: 0, lastUsedIndex: 8, ackedBelow: 16, resultCount: 24 } as const;
const RESULT_HEADER_BYTES = 12;
const RESULT = { sequence: 0, length: 8 } as const;

interface Session {
  lastUsedIndex: Index;
  /** The proposer no longer waits for any command with a lower sequence number. It never decreases. */
  ackedBelow: number;
  /** Results by sequence number, kept until the proposer acknowledges them. */
  readonly results: SequenceMap<Uint8Array>;
}

/** A session as of one log index, unaffected by the commands that are applied while a snapshot is written. */
interface CapturedSession extends Omit<Session, "results"> {
  readonly id: number;
  readonly results: readonly (readonly [sequence: number, result: Uint8Array])[];
}

/** The table of sessions. It is replicated state, so even eviction must depend on the log alone, and not on a clock. */
export class Sessions {
  readonly #byId = new Map<number, Session>();

  /** Registers a session. Opening it again only marks it as used. */
  open(id: number, index: Index): void {
    const existing = this.#byId.get(id);
    if (existing) {
      existing.lastUsedIndex = index;
      return;
    }
    if (this.#byId.size >= MAX_SESSIONS) this.#evictLeastRecentlyUsed();
    this.#byId.set(id, { lastUsedIndex: index, ackedBelow: 0, results: new SequenceMap() });
  }

  #evictLeastRecentlyUsed(): void {
    let oldest: { id: number; lastUsedIndex: Index } | null = null;
    for (const [id, { lastUsedIndex }] of this.#byId) {
      if (oldest === null || lastUsedIndex < oldest.lastUsedIndex) oldest = { id, lastUsedIndex };
    }
    if (oldest !== null) this.#byId.delete(oldest.id);
  }

  /**
   * Calls `apply` unless the command is a duplicate, and returns the command's result. "acknowledged" is a duplicate
   * whose result nobody waits for. "expired" means an unknown session: the command may be a duplicate, and is skipped.
   */
  applyOnce(id: CommandId, index: Index, apply: () => Uint8Array): Uint8Array | "acknowledged" | "expired" {
    const session = this.#byId.get(id.session);
    if (!session) return "expired";
    const { results } = session;
    session.lastUsedIndex = index;
    if (id.ackedBelow > session.ackedBelow) {
      session.ackedBelow = id.ackedBelow;
      results.dropBelow(id.ackedBelow);
    }

    // This must precede the lookup: an acknowledged result has been dropped, so its command would look new.
    if (id.sequence < session.ackedBelow) return "acknowledged";
    const result = results.get(id.sequence) ?? apply();
    results.set(id.sequence, result);
    invariant(results.size <= SESSION_WINDOW * 2, `session ${id.session} keeps ${results.size} results`);
    return result;
  }

  /** Returns a session's unacknowledged results, which the caller must not modify; undefined for an unknown session. */
  resultsOf(id: number): SequenceMap<Uint8Array> | undefined {
    return this.#byId.get(id)?.results;
  }

  /** Copies the sessions now, and encodes them lazily, one piece each. */
  snapshot(): Iterable<Uint8Array> {
    const copies = [...this.#byId].map(([id, session]) => ({ ...session, id, results: [...session.results] }));
    return copies.values().map(encodeSession);
  }

  /** Adds the session in one piece of a snapshot. */
  restore(piece: Uint8Array): void {
    const view = dataViewOf(piece);
    const results = new SequenceMap<Uint8Array>();
    let offset = SESSION_HEADER_BYTES;
    for (let remaining = view.getUint32(SESSION.resultCount); remaining > 0; remaining--) {
      const length = view.getUint32(offset + RESULT.length);
      const start = offset + RESULT_HEADER_BYTES;
      results.set(view.getFloat64(offset + RESULT.sequence), piece.slice(start, start + length));
      offset = start + length;
    }
    this.#byId.set(view.getFloat64(SESSION.id), {
      lastUsedIndex: view.getFloat64(SESSION.lastUsedIndex),
      ackedBelow: view.getFloat64(SESSION.ackedBelow),
      results,
    });
  }
}

function encodeSession({ id, lastUsedIndex, ackedBelow, results }: CapturedSession): Uint8Array {
  const size = results.reduce((sum, [, result]) => sum + RESULT_HEADER_BYTES + result.length, SESSION_HEADER_BYTES);
  const bytes = new Uint8Array(size);
  const view = new DataView(bytes.buffer);
  view.setFloat64(SESSION.id, id);
  view.setFloat64(SESSION.lastUsedIndex, lastUsedIndex);
  view.setFloat64(SESSION.ackedBelow, ackedBelow);
  view.setUint32(SESSION.resultCount, results.length);
  let offset = SESSION_HEADER_BYTES;
  for (const [sequence, result] of results) {
    view.setFloat64(offset + RESULT.sequence, sequence);
    view.setUint32(offset + RESULT.length, result.length);
    bytes.set(result, offset + RESULT_HEADER_BYTES);
    offset += RESULT_HEADER_BYTES + result.length;
  }
  return bytes;
}
