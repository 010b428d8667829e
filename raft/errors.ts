/**
 * The errors of the library's public interface. Each code says whether the operation may have taken effect, which
 * determines whether it is safe to retry.
 *
 * @module
 */
import type { NodeId } from "./core/mod.ts";

/** The machine-readable cause of a {@linkcode RaftError}. */
export type RaftErrorCode =
  /** The call needs the leader, which `leader` names. Nothing happened. */
  | "not_leader"
  /** No leader was found in time. Nothing happened. */
  | "no_quorum"
  /** Too many requests are pending. Nothing happened. */
  | "busy"
  /** The entry exceeds `max_entry_size`. Nothing happened. */
  | "too_large"
  /** The call timed out or the session expired. The operation may have been applied, or may still be. */
  | "outcome_unknown"
  /** The node was stopped before the outcome was known. */
  | "stopped"
  /** A change of membership was refused. Nothing happened. */
  | "membership"
  /** The state machine threw; the node has stopped before the entry. */
  | "apply_failed"
  /** The store failed; the node has stopped. */
  | "storage_failed"
  /** The call has invalid arguments, or is not allowed in the node's state. */
  | "bad_call";

/** Where the leader is. */
export interface LeaderHint {
  readonly id: NodeId;
  /** The leader's address in the current configuration; empty if it is not listed there. */
  readonly address: string;
}

/** An error that a caller of the library acts on, by `code`. */
export class RaftError extends Error {
  override readonly name = "RaftError";
  /** With `not_leader`: the leader, or null if none is known. */
  readonly leader: LeaderHint | null;

  /**
   * Creates an error.
   *
   * @param code What went wrong.
   * @param message What happened, to what, and what to do.
   * @param options The leader and the cause.
   */
  constructor(
    /** What went wrong. */
    readonly code: RaftErrorCode,
    message: string,
    options: { leader?: LeaderHint | null; cause?: unknown } = {},
  ) {
    super(message, { cause: options.cause });
    this.leader = options.leader ?? null;
  }
}

/** A write was refused as a whole because the disk is full. The store remains usable. */
export class DiskFullError extends Error {
  override readonly name = "DiskFullError";

  /**
   * Creates the error.
   *
   * @param what What could not be written.
   * @param options The cause.
   */
  constructor(what: string, options?: ErrorOptions) {
    super(`No space left on device for ${what}. Free disk space`, options);
  }
}
