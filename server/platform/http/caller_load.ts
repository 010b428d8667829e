import { setImmediate } from "node:timers";
import { systemClock, withTimeout } from "../../../base/mod.ts";
import { busyProblem } from "./problem.ts";

/** How many requests one caller may have open, with its streams. */
export const MAX_CALLER_REQUESTS = 256;
/** The memory of one caller's bodies, of its work in progress, and of the responses that it has not read yet. */
export const MAX_CALLER_BYTES = 24 << 20;
/** What a read or a change is taken to need until its response is known. A change that returns keys counts as a read. */
export const ASSUMED_BYTES = { read: 3 << 20, change: 32 << 10 };
/** A response is held three times: as text, as bytes, and encrypted. */
export const COPIES = 3;
/** A body is also parsed, logged and sent to the peers. */
const BODY_COPIES = 6;
/** How long a request waits for its caller's memory. */
const WAIT_MS = 5000;
/** A body arrives while its request waits, so one that is larger is refused at once. */
const MAX_WAITING_BODY_BYTES = 16 << 10;

/** Gives back what was taken. A second call does nothing. */
export type Release = () => void;

/**
 * What one caller makes a node hold. At its bound it waits for itself or is refused, and no other caller notices. The
 * bound also spreads its large responses over time, so that making them does not hold up Raft.
 */
export class CallerLoad {
  /** Its open requests, by route. */
  readonly #open = new Map<object, number>();
  #requests = 0;
  #bytes = 0;
  #isWaking = false;
  /** In order of arrival. */
  readonly #waiting = new Set<() => void>();

  /** `onIdle` is called when its last request has ended. */
  constructor(readonly caller: string, private readonly onIdle: () => void) {}

  /** @throws {Problem} If the caller has too many requests open. */
  open(route: { readonly path: string; readonly maxOpen?: number }): OpenRequest {
    const { path, maxOpen = MAX_CALLER_REQUESTS } = route;
    const count = (change: number): void => {
      this.#open.set(route, (this.#open.get(route) ?? 0) + change);
      if ((this.#requests += change) === 0) this.onIdle();
    };
    const isFull = this.#requests >= MAX_CALLER_REQUESTS;
    if (isFull || (this.#open.get(route) ?? 0) >= maxOpen) {
      const what = isFull ? `${MAX_CALLER_REQUESTS} requests` : `${maxOpen} requests for ${path}`;
      throw busyProblem(`${what} of ${this.caller} are open on this node; end some, or use another token`);
    }
    count(1);
    return new OpenRequest(this, () => count(-1));
  }

  /** Counts memory that is in use already. */
  hold(bytes: number): Release {
    this.#bytes += bytes;
    return once(() => {
      this.#bytes -= bytes;
      // After the event loop's turn, by which the responses that were just made are counted.
      if (this.#waiting.size > 0) this.#wakeSoon();
    });
  }

  /** Counts memory as soon as there is room. The wait ends when a connection that is not read is closed. */
  take(bytes: number): Promise<Release> {
    if (!this.isFull) return Promise.resolve(this.hold(bytes));
    return new Promise((resolve) => this.#waiting.add(() => resolve(this.hold(bytes))));
  }

  get isOverBound(): boolean {
    return this.#bytes >= MAX_CALLER_BYTES;
  }

  /** Whether something new must wait. */
  get isFull(): boolean {
    return this.#waiting.size > 0 || this.isOverBound;
  }

  #wakeSoon(): void {
    if (this.#isWaking) return;
    this.#isWaking = true;
    setImmediate(() => {
      this.#isWaking = false;
      for (const wake of this.#waiting) {
        if (this.isOverBound) return;
        this.#waiting.delete(wake);
        wake();
      }
    });
  }
}

/** One request's part of its caller's load, until its response is sent. */
export class OpenRequest {
  #release: Release = () => {};
  #isClosed = false;

  constructor(readonly load: CallerLoad, private readonly onClose: () => void) {}

  /** @throws {Problem} If the caller has no room for so many bytes in time. */
  async reserve(assumedBytes: number, bodyBytes: number): Promise<void> {
    const bytes = assumedBytes + BODY_COPIES * bodyBytes;
    const { load } = this;
    this.#release();
    if (!load.isFull) return this.respond(bytes);
    if (bodyBytes <= MAX_WAITING_BODY_BYTES) {
      const taking = load.take(bytes);
      const taken = await withTimeout(taking, { clock: systemClock(), timeoutMs: WAIT_MS });
      if (taken) return void (this.#release = taken.value);
      taking.then((release) => release());
    }
    throw busyProblem(
      `The requests and unread responses of ${load.caller} take ${MAX_CALLER_BYTES >> 20} MB; read those, or send less`,
    );
  }

  /** From now on the request holds so many bytes. */
  respond(bytes: number): void {
    this.#release();
    if (!this.#isClosed) this.#release = this.load.hold(bytes);
  }

  /** Passes a stream on while `isAllowed`, and holds each chunk until the next is asked for. */
  follow(stream: ReadableStream<Uint8Array>, isAllowed: () => boolean): ReadableStream<Uint8Array> {
    const reader = stream.getReader();
    const cancel = (): Promise<void> => reader.cancel().finally(this.close);
    return new ReadableStream({
      pull: async (out) => {
        this.respond(0);
        const { value } = await reader.read().catch((error) => {
          this.close();
          throw error;
        });
        if (value === undefined || !isAllowed()) return await cancel().then(() => out.close());
        this.respond(COPIES * value.length);
        out.enqueue(value);
      },
      cancel,
    }, { highWaterMark: 0 });
  }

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
