import { present } from "../../../base/mod.ts";
import type { ProposeOptions, RaftServer } from "../../../raft/mod.ts";
import { type CallDeadline, Problem, proposeLimitsFor, shortDigestOf } from "../http/problem.ts";
import type { RouteCall } from "../http/route.ts";
import { encodePartOperation, type PartOperation } from "./envelope.ts";
import { BEGUN_FINGERPRINT, CANCELLED_FINGERPRINT, IDEMPOTENCY_OK, type IdempotencyKey } from "./idempotency.ts";
import type { StatePart } from "./machine.ts";

/** Changes the replicated state. */
export class Proposer {
  constructor(readonly commit: (operation: PartOperation, options: ProposeOptions) => Promise<Uint8Array>) {}

  /**
   * Commits a command, and resolves with its result once it is applied here.
   *
   * @throws {RaftError} If the command was not committed in time, or the outcome is unknown.
   */
  async propose<S, C, R>(part: StatePart<S, C, R>, command: NoInfer<C>, options: ProposeOptions = {}): Promise<R> {
    return part.results.decode(await this.commit(operationOf(part, command, null), options));
  }

  /** Commits the only command of a call. With an idempotency key it is applied once, and a retry gets its result. */
  async proposeOnce<S, C, R>(part: StatePart<S, C, R>, command: NoInfer<C>, call: RouteCall): Promise<R> {
    const { end } = call;
    const key = end.key();
    if (key === null) return await this.propose(part, command, proposeLimitsFor(end));
    const result = await this.#claim(operationOf(part, command, { key, fingerprint: fingerprintOf(call) }), end);
    if (result) return part.results.decode(result);
    throw new Problem(
      "key_reused",
      "The Idempotency-Key was already used, for a different request or for one whose large result is no longer kept; use a new one",
    );
  }

  /**
   * Commits one step of a call. The first step carries the call's idempotency key, so it has no effect under that key
   * after a cancellation or after the same step of another attempt.
   *
   * @throws {Problem} When the call was cancelled.
   */
  async proposeStep<S, C, R>(part: StatePart<S, C, R>, command: NoInfer<C>, end: CallDeadline): Promise<R> {
    const key = end.key();
    // With a random fingerprint, an attempt never gets the stored result of another, which may have covered less.
    const idempotencyKey = key && { key, fingerprint: crypto.getRandomValues(new Uint8Array(key.length)) };
    const claimed = idempotencyKey && await this.#claim(operationOf(part, command, idempotencyKey), end);
    const result = claimed ? part.results.decode(claimed) : await this.propose(part, command, proposeLimitsFor(end));
    end.markCommitted();
    return result;
  }

  /**
   * Marks the start of a change that is no command itself, such as one of the membership. The call can be cancelled
   * until the mark is committed.
   *
   * @throws {Problem} When the call was cancelled.
   */
  async beginCall(end: CallDeadline): Promise<void> {
    const key = end.key();
    if (key !== null) await this.#claim(markOf(key, BEGUN_FINGERPRINT), end);
  }

  /** Cancels a change unless its first step is committed. Returns whether it is cancelled. */
  async cancel(key: Uint8Array, end: CallDeadline): Promise<boolean> {
    const [status] = await this.commit(markOf(key, CANCELLED_FINGERPRINT), proposeLimitsFor(end));
    return status === IDEMPOTENCY_OK;
  }

  /** Commits an operation under its idempotency key. Returns null if another request has that key. */
  async #claim(operation: PartOperation, end: CallDeadline): Promise<Uint8Array | null> {
    const result = await this.commit(operation, proposeLimitsFor(end));
    if (result[0] === IDEMPOTENCY_OK) return result.subarray(1);
    if (!await this.cancel(present(operation.idempotencyKey, "a key").key, end)) return null;
    throw new Problem("conflict", "The change was cancelled; nothing happened");
  }
}

/** Proposes to Raft directly, without metrics and traces. */
export function proposerOf(raft: Pick<RaftServer, "proposeOperation">): Proposer {
  return new Proposer(async (operation, options) =>
    (await raft.proposeOperation({ kind: "custom", data: encodePartOperation(operation) }, options)).result
  );
}

function operationOf<S, C, R>(
  part: StatePart<S, C, R>,
  command: C,
  idempotencyKey: IdempotencyKey | null,
): PartOperation {
  return { part: part.id, idempotencyKey, data: part.commands.encode(command) };
}

function markOf(key: Uint8Array, fingerprint: Uint8Array): PartOperation {
  return { part: 0, idempotencyKey: { key, fingerprint }, data: new Uint8Array() };
}

function fingerprintOf({ request, body }: RouteCall): Uint8Array {
  const { method, url } = request;
  const path = url.slice(url.indexOf("/", url.indexOf("//") + 2));
  return shortDigestOf(`${method} ${path}\n${body}`);
}
