/**
 * Commits commands to the replicated state. Which method of {@linkcode Proposer} to use depends on the caller:
 *
 * - `propose`: background work, without a client.
 * - `proposeOnce`: an API call that consists of one command, and must not be applied twice.
 * - `proposeStep`: an API call of several steps, which can be cancelled until the first is committed.
 *
 * Cancellation is a race for the call's idempotency key, which the log order decides. The first entry with the key
 * claims it. If that is the cancellation, the call fails without effect; otherwise the cancellation fails.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import type { ProposeOptions, RaftServer } from "../../../raft/mod.ts";
import { type CallDeadline, proposeLimitsFor } from "../http/call_deadline.ts";
import { shortDigestOf } from "../http/digest.ts";
import { Problem } from "../http/problem.ts";
import type { RouteCall } from "../http/route.ts";
import { encodePartOperation, NO_PART, type PartOperation } from "./envelope.ts";
import { BEGUN_FINGERPRINT, CANCELLED_FINGERPRINT, IDEMPOTENCY_OK, type IdempotencyKey } from "./idempotency.ts";
import { NEWEST_LEVEL, NO_LEVEL } from "./level.ts";
import { LEVEL, type NodeMachine, type StatePart } from "./machine.ts";
import { MEMBER_TABLE, namesIn } from "./member_table.ts";

/** An operation, with the feature level that it needs. */
export interface StateProposal extends PartOperation {
  readonly level: number;
}

/** `key_taken`: another request has used the idempotency key, so the operation had no effect. */
type Claim = { readonly kind: "applied"; readonly result: Uint8Array } | { readonly kind: "key_taken" };

/** Changes the replicated state. */
export class Proposer {
  /** `commit` appends an operation to the log, and resolves with its encoded result once it is applied here. */
  constructor(readonly commit: (operation: StateProposal, options: ProposeOptions) => Promise<Uint8Array>) {}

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
    const { deadline } = call;
    const key = deadline.key();
    if (key === null) return await this.propose(part, command, proposeLimitsFor(deadline));
    const claim = await this.#claim(operationOf(part, command, { key, fingerprint: fingerprintOf(call) }), deadline);
    if (claim.kind === "applied") return part.results.decode(claim.result);
    throw new Problem(
      "key_reused",
      "The Idempotency-Key was already used, for a different request or for one whose large result is no longer kept; use a new one",
    );
  }

  /**
   * Commits one step of a call. The first step claims the call's idempotency key, which ends the time in which the call
   * can be cancelled. A retried call applies its steps again, so each must be safe to repeat.
   *
   * @throws {Problem} When the call was cancelled.
   */
  async proposeStep<S, C, R>(part: StatePart<S, C, R>, command: NoInfer<C>, deadline: CallDeadline): Promise<R> {
    const key = deadline.key();

    if (key !== null) {
      // With a random fingerprint, an attempt never gets the stored result of another, which may have covered less.
      const fingerprint = crypto.getRandomValues(new Uint8Array(key.length));
      const claim = await this.#claim(operationOf(part, command, { key, fingerprint }), deadline);
      if (claim.kind === "applied") {
        deadline.markCommitted();
        return part.results.decode(claim.result);
      }
    }

    // There is no key to claim, or an earlier attempt holds it. Either way the step is committed without one.
    const result = await this.propose(part, command, proposeLimitsFor(deadline));
    deadline.markCommitted();
    return result;
  }

  /**
   * Marks the start of a change that is not a command, such as one of the membership. The call can be cancelled
   * until the mark is committed.
   *
   * @throws {Problem} When the call was cancelled.
   */
  async beginCall(deadline: CallDeadline): Promise<void> {
    const key = deadline.key();
    if (key !== null) await this.#claim(markerOperation(key, BEGUN_FINGERPRINT), deadline);
  }

  /** Cancels a change unless its first step is committed. Returns whether it is cancelled. */
  async cancel(key: Uint8Array, deadline: CallDeadline): Promise<boolean> {
    const [status] = await this.commit(markerOperation(key, CANCELLED_FINGERPRINT), proposeLimitsFor(deadline));
    return status === IDEMPOTENCY_OK;
  }

  /** Commits an operation under its idempotency key. Throws if the call was cancelled. */
  async #claim(operation: StateProposal, deadline: CallDeadline): Promise<Claim> {
    const result = await this.commit(operation, proposeLimitsFor(deadline));
    if (result[0] === IDEMPOTENCY_OK) return { kind: "applied", result: result.subarray(1) };

    // The key is taken. Cancelling it now has no effect, but succeeds exactly if a cancellation is what took it.
    const { key } = present(operation.idempotencyKey, "a key");
    const wasCancelled = await this.cancel(key, deadline);
    if (!wasCancelled) return { kind: "key_taken" };
    throw new Problem("conflict", "The request was canceled; nothing was changed");
  }
}

/** Proposes to Raft directly, without metrics and traces. A new cluster gets this build's newest level first. */
export function proposerOf(raft: Pick<RaftServer, "proposeOperation" | "status">, machine: NodeMachine): Proposer {
  const commit: Proposer["commit"] = async (operation, options) =>
    (await raft.proposeOperation({ kind: "custom", data: encodePartOperation(operation) }, options)).result;
  return new Proposer(async (operation, options) => {
    if (machine.level === NO_LEVEL.level) {
      await commit(operationOf(LEVEL, { ...NEWEST_LEVEL, isFirst: true }, null), options);
    }
    requireLevel({ raft, machine }, "That", operation.level);
    return await commit(operation, options);
  });
}

/** @throws {Problem} If the cluster is below a feature level. It names the members that are behind. */
export function requireLevel(
  { raft, machine }: { readonly raft: Pick<RaftServer, "status">; readonly machine: NodeMachine },
  what: string,
  level = 0,
): void {
  if (level <= machine.level) return;
  const table = machine.get(MEMBER_TABLE);
  // A member that has not registered yet is not known to support the level.
  const behind = raft.status().members.filter(({ id }) => {
    const info = table.get(id);
    return info?.maxLevel === undefined || info.maxLevel < level;
  });
  const nameOf = namesIn(machine);
  const steps = ["run pgraft ctl upgrade level"];
  if (behind.length > 0) steps.unshift(`upgrade pgraft on ${behind.map(({ id }) => nameOf(id)).join(", ")}`);
  throw new Problem(
    "conflict",
    `${what} requires feature level ${level}, but the cluster is at level ${machine.level}: ${steps.join(", and ")}`,
  );
}

/** Encodes a command. It needs the feature level of its part or its own, whichever is higher. */
function operationOf<S, C, R>(
  part: StatePart<S, C, R>,
  command: C,
  idempotencyKey: IdempotencyKey | null,
): StateProposal {
  const level = Math.max(part.level ?? NO_LEVEL.level, part.levelOf?.(command) ?? NO_LEVEL.level);
  return { part: part.id, level, idempotencyKey, data: part.commands.encode(command) };
}

/** Builds an operation that only claims an idempotency key. */
function markerOperation(key: Uint8Array, fingerprint: Uint8Array): StateProposal {
  return { part: NO_PART, level: NO_LEVEL.level, idempotencyKey: { key, fingerprint }, data: new Uint8Array() };
}

/** Hashes a request without its host, so that a retry on another node matches. */
function fingerprintOf({ request, body }: RouteCall): Uint8Array {
  const { method, url } = request;
  const hostStart = url.indexOf("//") + "//".length;
  const pathAndQuery = url.slice(url.indexOf("/", hostStart));
  return shortDigestOf(`${method} ${pathAndQuery}\n${body}`);
}
