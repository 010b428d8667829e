/**
 * Schedules a router's self-tests, and reports when their result changes.
 *
 * @module
 */
import { type Clock, delayToNextTick, Waker } from "../../../base/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { SelfTestFailure } from "../data_path/ipc/messages.ts";
import { SelfTestHistory, type WaitingFacts } from "./history.ts";
import { type SelfTestJson, UNTESTED } from "./schemas.ts";

/** The interval between two tests, unless many routers stretch it. A router that fails keeps to it in any case. */
export const SELF_TEST_INTERVAL_MS = 5000;
const MAX_INTERVAL_MS = 60_000;
/** What each standalone router adds to their interval, so that the primary sees about two of their tests a second. */
const INTERVAL_PER_ROUTER_MS = 500;
/** The least time between the starts of two tests, however many logins fail. */
const MIN_GAP_MS = 1000;

const LOG = logger("router");

/** The interval of each of this many standalone routers. */
export function stretchedIntervalMs(routers: number): number {
  return Math.min(MAX_INTERVAL_MS, Math.max(SELF_TEST_INTERVAL_MS, routers * INTERVAL_PER_ROUTER_MS));
}

/** What a router's owner decides about its tests. */
export interface SelfTestOptions {
  /** The interval while tests pass. */
  intervalMs(): number;
  /** Called when the result has changed in a way that changes a finding. */
  onChange(): void;
}

interface SelfTesterOptions extends SelfTestOptions {
  readonly clock: Clock;
  /** Runs one test. It never rejects. */
  test(): Promise<SelfTestFailure | null>;
  table(): WaitingFacts;
  waitTimeoutMs(): number;
}

/** Tests a router until it stops. */
export class SelfTester {
  readonly #waker: Waker;
  /** Spreads the tests of routers with a stretched interval, which would otherwise coincide after a failover. */
  readonly #phase = Math.random();
  /** Null while the router is drained. */
  #history: SelfTestHistory | null = new SelfTestHistory();
  #lastStartMs = -Infinity;
  /** Whether something calls for a test before the interval has passed. */
  #isRequested = true;
  /** The epoch of the last primary that the table named; 0 while it names none. */
  #primaryEpoch = 0;
  #reported: SelfTestJson;

  constructor(private readonly options: SelfTesterOptions) {
    this.#waker = new Waker(options.clock);
    this.#reported = this.result();
  }

  result(): SelfTestJson {
    return this.#history?.result(this.options.clock.nowMs()) ?? { ...UNTESTED, state: "drained" };
  }

  /** A drained router does not listen, so it runs no tests. It starts afresh when it resumes. */
  setDrained(isDrained: boolean): void {
    if (isDrained === (this.#history === null)) return;
    this.#history = isDrained ? null : new SelfTestHistory();
    this.#request();
    this.#reportChange();
  }

  /** Call it whenever the routing table may have changed. A new primary is tested at once. */
  onRoutes(): void {
    const { clock, table, waitTimeoutMs } = this.options;
    this.#history?.observe(table(), waitTimeoutMs(), clock.nowMs());
    this.#reportChange();

    const epoch = table().primary?.epoch ?? 0;
    if (epoch !== 0 && epoch !== this.#primaryEpoch) this.#request();
    this.#primaryEpoch = epoch;
  }

  /** A client's login has failed on its way to the primary. That proves nothing by itself, but calls for a test. */
  onLoginFailure(): void {
    if (this.result().state === "passing") this.#request();
  }

  async run(signal: AbortSignal): Promise<void> {
    const { clock } = this.options;
    signal.addEventListener("abort", this.#waker.wake);
    while (!signal.aborted) {
      const history = this.#history;
      const delayMs = this.#nextStartMs() - clock.nowMs();
      if (history === null) await this.#waker.sleep();
      // The interval may shrink meanwhile.
      else if (delayMs > 0) await this.#waker.sleep(Math.min(delayMs, SELF_TEST_INTERVAL_MS));
      else await this.#testOnce(history, signal);
    }
  }

  #request(): void {
    this.#isRequested = true;
    this.#waker.wake();
  }

  #nextStartMs(): number {
    const lastMs = this.#lastStartMs;
    if (this.#history?.needsRepeat) return lastMs;
    if (this.#isRequested) return lastMs + MIN_GAP_MS;
    const { state, outages } = this.result();
    if (state !== "passing" || outages > 0) return lastMs + SELF_TEST_INTERVAL_MS;

    // At the usual interval, a test shares its wakeup and its lease with the node's other periodic work.
    const intervalMs = this.options.intervalMs();
    const offsetMs = intervalMs > SELF_TEST_INTERVAL_MS ? this.#phase * intervalMs : 0;
    return lastMs + delayToNextTick(lastMs + offsetMs, intervalMs);
  }

  async #testOnce(history: SelfTestHistory, signal: AbortSignal): Promise<void> {
    const { clock } = this.options;
    const startMs = clock.nowMs();
    this.#lastStartMs = startMs;
    this.onRoutes();
    this.#isRequested = false;
    const failure = await this.options.test();
    if (signal.aborted) return;

    this.onRoutes();
    // After a drain during the test, this is a history that nobody reads any more.
    history.record({ startMs, endMs: clock.nowMs(), failure });
    if (failure === null && this.#reported.state === "failing") {
      LOG.info("router_self_test_passed", "Router can reach the primary again");
    }
    this.#reportChange();
  }

  #reportChange(): void {
    const before = this.#reported;
    const result = this.result();
    this.#reported = result;
    if (result.state === before.state && result.outages === before.outages) return;

    if (result.state === "failing" && before.state !== "failing") {
      LOG.warning("router_self_test_failed", "Router cannot reach the primary", { reason: result.error });
    }
    this.options.onChange();
  }
}
