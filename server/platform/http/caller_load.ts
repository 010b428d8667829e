/**
 * Per-caller quotas for open requests and memory.
 *
 * A caller that reaches its quota is delayed or refused without affecting other callers. The quota also spreads large
 * responses over time, so that building them does not stall Raft, which runs on the same thread.
 *
 * @module
 */
import { setImmediate } from "node:timers";
import { systemClock, withTimeout } from "../../../base/mod.ts";
import { busyProblem, type Problem } from "./problem.ts";

/** How many requests one caller may have open, with its streams. */
export const MAX_CALLER_REQUESTS = 256;
/** The memory of one caller's bodies, of its work in progress, and of the responses that it has not read yet. */
export const MAX_CALLER_BYTES = 24 << 20;
/** The memory reserved for a request until its response size is known. A change that returns keys counts as a read. */
export const ASSUMED_BYTES = { read: 3 << 20, change: 32 << 10 };
/** A response is held three times: as text, as bytes, and encrypted. */
export const RESPONSE_COPIES = 3;
/** A body is also parsed, logged and sent to the peers. */
const BODY_COPIES = 6;
/** How long a request waits for its caller's memory. */
const RESERVE_TIMEOUT_MS = 5000;
/** A waiting request's body is buffered outside of the quota, so one with a larger body is refused instead. */
const MAX_WAITING_BODY_BYTES = 16 << 10;

/** Releases a reservation. A second call does nothing. */
export type Release = () => void;

/** Tracks the open requests and the memory of one caller. */
export class CallerLoad {
  /** The number of open requests for each route. Callers must pass the same route object every time. */
  readonly #open = new Map<object, number>();
  #requests = 0;
  #bytes = 0;
  #isWakeScheduled = false;
  /** The reservations that wait for memory, in order of arrival. */
  readonly #waiting = new Set<() => void>();

  /** `onIdle` is called when its last request has ended. */
  constructor(readonly caller: string, private readonly onIdle: () => void) {}

  /**
   * Registers a request, which counts until it is closed.
   *
   * @throws {Problem} If the caller has too many requests open.
   */
  open(route: { readonly path: string; readonly maxOpen?: number }): OpenRequest {
    const { path, maxOpen = MAX_CALLER_REQUESTS } = route;
    const adjustCount = (change: number): void => {
      this.#open.set(route, (this.#open.get(route) ?? 0) + change);
      this.#requests += change;
      if (this.#requests === 0) this.onIdle();
    };

    if (this.#requests >= MAX_CALLER_REQUESTS) throw this.#tooManyOpen(`${MAX_CALLER_REQUESTS} requests`);
    if ((this.#open.get(route) ?? 0) >= maxOpen) throw this.#tooManyOpen(`${maxOpen} requests for ${path}`);

    adjustCount(1);
    return new OpenRequest(this, () => adjustCount(-1));
  }

  #tooManyOpen(requests: string): Problem {
    return busyProblem(
      `${requests} from ${this.caller} are already in progress on this node; close some, or use another token`,
    );
  }

  /** Counts memory that is in use already. */
  hold(bytes: number): Release {
    this.#bytes += bytes;
    return once(() => {
      this.#bytes -= bytes;

      if (this.#waiting.size > 0) this.#wakeSoon();
    });
  }

  /**
   * Reserves memory once the caller is below its quota. The wait is bounded, because stalled connections are closed.
   */
  holdWhenAvailable(bytes: number): Promise<Release> {
    if (!this.mustWait) return Promise.resolve(this.hold(bytes));
    return new Promise((resolve) => this.#waiting.add(() => resolve(this.hold(bytes))));
  }

  get isOverQuota(): boolean {
    return this.#bytes >= MAX_CALLER_BYTES;
  }

  /** Whether a new reservation must wait, for memory or behind earlier ones. */
  get mustWait(): boolean {
    return this.#waiting.size > 0 || this.isOverQuota;
  }

  /** Wakes waiters in the next turn of the event loop, when the responses that were just built have been counted. */
  #wakeSoon(): void {
    if (this.#isWakeScheduled) return;
    this.#isWakeScheduled = true;
    setImmediate(() => {
      this.#isWakeScheduled = false;
      for (const wake of this.#waiting) {
        if (this.isOverQuota) return;
        this.#waiting.delete(wake);
        wake();
      }
    });
  }
}

/**
 * One request's part of its caller's load. It holds one reservation at a time, and each step replaces the previous one:
 *
 * 1. `reserve()` takes an estimate before the handler runs. It must have settled before the request is closed.
 * 2. `resize()` sets the actual size of the response, or `follow()` that of a stream's current chunk.
 * 3. `close()` releases the reservation when the response is sent or the connection is lost.
 */
export class OpenRequest {
  #release: Release = () => {};
  #isClosed = false;

  constructor(readonly load: CallerLoad, private readonly onClose: () => void) {}

  /**
   * Reserves memory for the request's body and expected response, waiting briefly if necessary.
   *
   * @throws {Problem} If the caller stays over its quota.
   */
  async reserve(assumedBytes: number, bodyBytes: number): Promise<void> {
    const bytes = assumedBytes + BODY_COPIES * bodyBytes;
    const { load } = this;
    // Release first, so that the request does not wait for memory that it holds itself.
    this.#release();
    if (!load.mustWait) return this.resize(bytes);
    if (bodyBytes <= MAX_WAITING_BODY_BYTES) {
      const pending = load.holdWhenAvailable(bytes);
      const granted = await withTimeout(pending, { clock: systemClock(), timeoutMs: RESERVE_TIMEOUT_MS });
      if (granted) {
        this.#release = granted.value;
        return;
      }
      // The reservation is still queued, so release it as soon as it is granted.
      pending.then((release) => release());
    }
    const limitMb = MAX_CALLER_BYTES >> 20;
    throw busyProblem(
      `The requests and unread responses of ${load.caller} have reached the limit of ${limitMb} MB; read the responses, or send less data`,
    );
  }

  /** Replaces the request's reservation, without waiting. */
  resize(bytes: number): void {
    this.#release();
    if (!this.#isClosed) this.#release = this.load.hold(bytes);
  }

  /** Forwards a stream while `isAllowed` returns true. Each chunk counts until the client reads the next one. */
  follow(stream: ReadableStream<Uint8Array>, isAllowed: () => boolean): ReadableStream<Uint8Array> {
    const reader = stream.getReader();
    const cancel = (): Promise<void> => reader.cancel().finally(this.close);
    // With a high-water mark of 0 nothing is read ahead, so a pull means that the previous chunk has been consumed.
    return new ReadableStream(
      {
        pull: async (controller) => {
          this.resize(0);
          const { value } = await reader.read().catch((error) => {
            this.close();
            throw error;
          });
          if (value === undefined || !isAllowed()) {
            await cancel();
            controller.close();
            return;
          }

          this.resize(RESPONSE_COPIES * value.length);
          controller.enqueue(value);
        },
        cancel,
      },
      { highWaterMark: 0 },
    );
  }

  /** Ends the request. A second call does nothing. It is bound, so that it can be passed as a callback. */
  readonly close = (): void => {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#release();
    this.onClose();
  };
}

function once(run: () => void): Release {
  let isDone = false;
  return () => {
    if (isDone) return;
    isDone = true;
    run();
  };
}
