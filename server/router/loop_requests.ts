/**
 * Sends a request to all of a router's loops, and collects their replies. Each loop knows only its own sessions, so a
 * result is complete only with all of them.
 *
 * A loop is the event loop of one worker thread.
 *
 * @module
 */
import { type Clock, withTimeout } from "../../base/mod.ts";
import type { LoopRequest } from "./data_path/ipc/messages.ts";
import { MAX_SURVEY_MS } from "./data_path/questions.ts";
import type { ThreadPool } from "./thread_pool.ts";

/** It outlasts a self-test. */
const ANSWER_TIMEOUT_MS = 3300;
/** A survey, the dry run of a switchover, has its own time limit in the loops. This adds time for the reply. */
const SURVEY_TIMEOUT_MS = MAX_SURVEY_MS + 300;
/** The maximum number of concurrent requests to the loops. */
const MAX_REQUESTS = 1000;

/** The loops gave no reply: they are restarting, overloaded or hung. */
export class RouterUnavailableError extends Error {}

/** The requests in progress. */
export class LoopRequests {
  readonly #replyHandlers = new Map<number, (reply: unknown) => void>();
  #nextId = 1;

  constructor(private readonly clock: Clock, private readonly signal: AbortSignal) {}

  /**
   * Returns the replies of all loops, or that of `onlyLoop`. `pool` is null while the threads restart. `T` must be the
   * type of the reply to this kind of request; it is not checked.
   *
   * @throws {RouterUnavailableError} Unless each has replied in time.
   */
  async send<T>(pool: ThreadPool | null, request: LoopRequest, onlyLoop?: number): Promise<T[]> {
    if (!pool || this.#replyHandlers.size >= MAX_REQUESTS) {
      throw new RouterUnavailableError("The router is restarting or overloaded; try again");
    }

    const { promise, resolve } = Promise.withResolvers<void>();
    const id = this.#nextId++;
    const expected = onlyLoop === undefined ? pool.size : 1;
    const replies: T[] = [];
    this.#replyHandlers.set(id, (reply) => {
      replies.push(reply as T);
      if (replies.length === expected) resolve();
    });

    const command = { kind: "request", id, request } as const;
    if (onlyLoop === undefined) pool.send(command);
    else pool.sendTo(onlyLoop, command);
    const isSlow = request.kind === "survey" || request.kind === "check_connection";
    await withTimeout(promise, {
      clock: this.clock,
      timeoutMs: isSlow ? SURVEY_TIMEOUT_MS : ANSWER_TIMEOUT_MS,
      signal: this.signal,
    });
    this.#replyHandlers.delete(id);
    if (replies.length < expected) throw new RouterUnavailableError("The router is not responding");
    return replies;
  }

  /** Records one loop's reply. A reply after the timeout is ignored. */
  deliverReply(id: number, reply: unknown): void {
    this.#replyHandlers.get(id)?.(reply);
  }
}
