/**
 * Judges a router by its recent self-tests. It is pure: the caller passes the time and the routing table.
 *
 * An *outage* is an unbroken run of failed tests.
 *
 * @module
 */
import type { Epoch } from "../../../pg/cluster/mod.ts";
import type { SelfTestFailure } from "../data_path/ipc/messages.ts";
import { EMPTY_ROUTING_TABLE, type RoutingTable } from "../data_path/route_table.ts";
import { MAX_ERROR_LENGTH, type SelfTestJson } from "./schemas.ts";

/** For how long tests must fail without a break before the router's probe does. */
const PROBE_FAILS_AFTER_MS = 10_000;
/** A single failure, such as that of a paused virtual machine, is over when it ends. */
const MIN_FAILURES = 2;
/** How long an outage is remembered after its last failure. */
const OUTAGE_WINDOW_MS = 60_000;
/** How many tests must pass after an outage. On a link that loses packets, one may pass by chance. */
const SUCCESSES_TO_RECOVER = 3;

/** The parts of a routing table that say whether clients are meant to wait. */
export type WaitingFacts = Pick<
  RoutingTable,
  "epoch" | "primary" | "stop" | "upgradeWaitMs" | "isPrimarySilent" | "isTlsUnknown"
>;

/** A test that has ended. */
export interface SelfTestRun {
  readonly startMs: number;
  readonly endMs: number;
  /** Null if it has passed. */
  readonly failure: SelfTestFailure | null;
}

interface Outage {
  /** The epoch of the last failure. */
  readonly epoch: Epoch;
  readonly endMs: number;
  readonly failures: number;
  /** Its length, without the time in which a failover was about to begin. */
  readonly failingMs: number;
  readonly last: SelfTestFailure;
}

/** Whether a router has failed its tests for long enough that load balancers should avoid it. */
export function failsProbe(result: SelfTestJson): boolean {
  return result.failing_ms >= PROBE_FAILS_AFTER_MS;
}

/** Whether new sessions wait by design: during a change of primary, and while a planned stop holds its sessions. */
function isChanging({ epoch, primary, stop, isTlsUnknown }: WaitingFacts): boolean {
  // The cluster has a primary. It is this router that withholds it, for want of a usable CA.
  if (isTlsUnknown && epoch !== EMPTY_ROUTING_TABLE.epoch) return false;
  return primary === null || (stop !== null && stop.mayHold && stop.members.includes(primary.member));
}

/** A condition that excuses failed tests, but only for a limited time after it began. */
class Excuse {
  #sinceMs: number | null = null;
  #lastValidMs = -Infinity;

  observe(holds: boolean, nowMs: number, limitMs: number): void {
    if (this.#sinceMs !== null && nowMs - this.#sinceMs < limitMs) this.#lastValidMs = nowMs;
    this.#sinceMs = holds ? this.#sinceMs ?? nowMs : null;
    if (this.#sinceMs === nowMs) this.#lastValidMs = nowMs;
  }

  /** Whether it was valid at some moment of a test. */
  covers({ startMs }: SelfTestRun): boolean {
    return this.#lastValidMs >= startMs;
  }
}

/** The outages of the last minute. */
export class SelfTestHistory {
  /** Oldest first. An outage ends with a test that passes, so the window bounds their number. */
  #outages: readonly Outage[] = [];
  /** How many tests have passed since the last failure; 0 during an outage, and before the first test. */
  #successes = 0;
  #hasPassed = false;
  #lastTest: SelfTestRun | null = null;
  #lastCountedMs: number | null = null;
  #epoch: Epoch = 0;
  #wasUpgrading = false;
  readonly #change = new Excuse();
  /** A primary that has stopped committing is replaced after `failover_timeout`, unless it comes back before. */
  readonly #silence = new Excuse();

  /** Whether the last test that counted has failed for the first time, so that the next one decides. */
  get needsRepeat(): boolean {
    return this.#currentOutage()?.failures === 1 && this.#lastCountedMs === this.#lastTest?.endMs;
  }

  /** Call it whenever the routing table may have changed, and before {@linkcode record}. */
  observe(table: WaitingFacts, waitTimeoutMs: number, nowMs: number): void {
    // Like a client's wait, an excuse starts over when a major upgrade's pause ends.
    const upgradeMs = table.upgradeWaitMs;
    if (upgradeMs === 0 && this.#wasUpgrading) this.#change.observe(false, nowMs, Infinity);
    this.#wasUpgrading = upgradeMs > 0;
    this.#change.observe(isChanging(table), nowMs, waitTimeoutMs + upgradeMs);
    this.#silence.observe(table.isPrimarySilent === true, nowMs, waitTimeoutMs);

    if (table.epoch === this.#epoch) return;
    this.#epoch = table.epoch;
    // Failures to reach a former primary say nothing about this one. But a probe that fails needs a success to pass.
    const current = this.#currentOutage();
    this.#outages = current && current.failingMs >= PROBE_FAILS_AFTER_MS ? [current] : [];
  }

  record(test: SelfTestRun): void {
    const previous = this.#lastTest;
    this.#lastTest = test;
    const { failure, endMs } = test;
    if (failure !== null && this.#change.covers(test)) return;

    const current = this.#currentOutage();
    const followsCountedTest = previous !== null && previous.endMs === this.#lastCountedMs;
    this.#lastCountedMs = endMs;
    if (failure === null) {
      this.#successes += 1;
      this.#hasPassed = true;
      this.#outages = this.#recentOutages(endMs).filter(({ epoch }) => epoch === this.#epoch);
      return;
    }

    const addedMs = endMs - (current && followsCountedTest ? previous.endMs : test.startMs);
    const failingMs = (current?.failingMs ?? 0) + (this.#silence.covers(test) ? 0 : addedMs);
    const outage: Outage = {
      epoch: this.#epoch,
      endMs,
      failures: (current?.failures ?? 0) + 1,
      // Withdrawing a router that is full would also cut off the sessions that it has. And keepalived assigns a virtual
      // address only to a router whose probe passes.
      failingMs: failure.isFull || failure.lacksAddress ? 0 : failingMs,
      last: failure,
    };
    this.#successes = 0;
    this.#outages = [...this.#recentOutages(endMs).filter((one) => one !== current), outage];
  }

  result(nowMs: number): SelfTestJson {
    const outages = this.#recentOutages(nowMs);
    const state = this.#stateOf(outages);
    const failure = state === "failing" || state === "intermittent" ? outages.at(-1)?.last : undefined;
    return {
      state,
      error: failure?.error.slice(0, MAX_ERROR_LENGTH) ?? null,
      is_full: failure?.isFull ?? false,
      age_ms: this.#lastCountedMs === null ? null : Math.round(nowMs - this.#lastCountedMs),
      failing_ms: Math.round(this.#currentOutage()?.failingMs ?? 0),
      outages: outages.length,
    };
  }

  #stateOf(outages: readonly Outage[]): SelfTestJson["state"] {
    const wasSerious = (outages.at(-1)?.failures ?? 0) >= MIN_FAILURES;
    if (wasSerious && this.#successes === 0) return "failing";
    if (outages.length > 1 || (wasSerious && this.#successes < SUCCESSES_TO_RECOVER)) return "intermittent";
    return this.#hasPassed ? "passing" : "pending";
  }

  #currentOutage(): Outage | null {
    return this.#successes === 0 ? this.#outages.at(-1) ?? null : null;
  }

  #recentOutages(nowMs: number): readonly Outage[] {
    const current = this.#currentOutage();
    return this.#outages.filter((outage) => outage === current || nowMs - outage.endMs < OUTAGE_WINDOW_MS);
  }
}
