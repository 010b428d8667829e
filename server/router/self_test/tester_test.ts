/**
 * Tests when a router runs its self-test, a login to the primary through its own port. A drained router has been told
 * to accept no new clients. An epoch is one primary's term of office.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { pause } from "../../../base/mod.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { EMPTY_ROUTING_TABLE } from "../data_path/route_table.ts";
import type { WaitingFacts } from "./history.ts";
import { SelfTester, stretchedIntervalMs } from "./tester.ts";

const STEP_MS = 250;
const TIMEOUT_MS = 3000;

/** The routing table of a cluster whose primary is writable in this epoch. */
function writableIn(epoch: number): WaitingFacts {
  return { ...EMPTY_ROUTING_TABLE, epoch, primary: { member: 1, epoch, host: "db1", name: "db1", port: 5432 } };
}

/**
 * A tester on a manual clock, which starts at 0 with a primary in epoch 1. Its self-tests are 5 s apart by default.
 * They pass at once, or time out after 3 s while `isBroken` is set.
 */
class Fixture implements AsyncDisposable {
  /** The time at which each self-test has started. */
  readonly startsMs: number[] = [];
  readonly tester: SelfTester;
  isBroken = false;
  table = writableIn(1);
  readonly #clock = manualClock();
  readonly #stop = new AbortController();
  readonly #running: Promise<void>;

  constructor({ intervalMs = 5000 } = {}) {
    const clock = this.#clock;
    this.tester = new SelfTester({
      clock,
      intervalMs: () => intervalMs,
      onChange: () => {},
      table: () => this.table,
      waitTimeoutMs: () => 30_000,
      test: async () => {
        this.startsMs.push(clock.nowMs());
        if (!this.isBroken) return null;
        await pause(clock, TIMEOUT_MS, this.#stop.signal);
        return { error: "timed out", isFull: false };
      },
    });
    this.#running = this.tester.run(this.#stop.signal);
  }

  /** Lets the tester do what is due now, without advancing the clock. */
  async settle(): Promise<void> {
    await new Promise((resolve) => setImmediate(resolve));
  }

  /** Advances the clock to this time, in steps of 250 ms. */
  async passUntil(untilMs: number, { atEachStep = () => {} } = {}): Promise<void> {
    await this.settle();
    while (this.#clock.nowMs() < untilMs) {
      atEachStep();
      this.#clock.pass(STEP_MS);
      await this.settle();
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#running;
  }
}

Deno.test("a router tests itself every 5 s from its start", async () => {
  await using fixture = new Fixture({ intervalMs: 5000 });

  await fixture.passUntil(16_000);

  assertEquals(fixture.startsMs, [0, 5000, 10_000, 15_000]);
});

Deno.test("failing self-tests are repeated without waiting for a long interval", async () => {
  await using fixture = new Fixture({ intervalMs: 60_000 });
  await fixture.settle();
  fixture.isBroken = true;

  // A client's failed login triggers a test, but no sooner than 1 s after the one at 0.
  fixture.tester.onLoginFailure();
  await fixture.passUntil(15_000);

  // That test times out at 4 s, and is retried at once. Further retries start 5 s apart, whatever the interval.
  assertEquals(fixture.startsMs, [0, 1000, 4000, 9000, 14_000]);
});

Deno.test("failed client logins trigger at most one self-test a second", async () => {
  await using fixture = new Fixture();

  // Four logins fail in each second.
  await fixture.passUntil(3000, { atEachStep: () => fixture.tester.onLoginFailure() });

  assertEquals(fixture.startsMs, [0, 1000, 2000, 3000]);
});

Deno.test("failed client logins do not count as failed self-tests", async () => {
  await using fixture = new Fixture();

  await fixture.passUntil(3000, { atEachStep: () => fixture.tester.onLoginFailure() });

  assertEquals(fixture.tester.result().state, "passing");
});

Deno.test("a new primary is tested at once", async () => {
  await using fixture = new Fixture();
  await fixture.passUntil(2000);

  fixture.table = writableIn(2);
  fixture.tester.onRoutes();
  await fixture.settle();

  assertEquals(fixture.startsMs, [0, 2000]);
});

Deno.test("a drained router reports that instead of a test result", async () => {
  await using fixture = new Fixture();
  await fixture.passUntil(1000);

  fixture.tester.setDrained(true);
  await fixture.passUntil(12_000);

  assertEquals(fixture.tester.result().state, "drained");
});

Deno.test("a drained router runs no tests until it resumes", async () => {
  await using fixture = new Fixture();
  await fixture.passUntil(1000);

  fixture.tester.setDrained(true);
  await fixture.passUntil(12_000);
  fixture.tester.setDrained(false);
  await fixture.settle();

  assertEquals(fixture.startsMs, [0, 12_000]);
});

Deno.test("stretchedIntervalMs() keeps 5 s for up to ten routers", () => {
  assertEquals(stretchedIntervalMs(1), 5000);
  assertEquals(stretchedIntervalMs(10), 5000);
});

Deno.test("stretchedIntervalMs() lets more routers share two tests a second", () => {
  assertEquals(stretchedIntervalMs(40), 40 / 2 * 1000);
  assertEquals(stretchedIntervalMs(120), 120 / 2 * 1000);
});

Deno.test("stretchedIntervalMs() is at most a minute", () => {
  assertEquals(stretchedIntervalMs(1000), 60_000);
});
