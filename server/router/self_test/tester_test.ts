// Tests when a router runs its self-test.
import { assertEquals } from "@std/assert";
import { pause } from "../../../base/mod.ts";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { EMPTY_ROUTING_TABLE } from "../data_path/route_table.ts";
import type { WaitingFacts } from "./history.ts";
import { SelfTester, stretchedIntervalMs } from "./tester.ts";

const STEP_MS = 250;
const TIMEOUT_MS = 3000;

function openIn(epoch: number): WaitingFacts {
  return { ...EMPTY_ROUTING_TABLE, epoch, primary: { member: 1, epoch, host: "db1", name: "db1", port: 5432 } };
}

/** A tester on a manual clock. Its tests pass at once, or time out while `isBroken` is set. */
class Fixture implements AsyncDisposable {
  readonly startsMs: number[] = [];
  readonly tester: SelfTester;
  isBroken = false;
  table = openIn(1);
  readonly #clock = manualClock();
  readonly #stop = new AbortController();
  readonly #running: Promise<void>;

  constructor(intervalMs = 5000) {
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

  async passUntil(untilMs: number, atEachStep = () => {}): Promise<void> {
    await new Promise((resolve) => setImmediate(resolve));
    while (this.#clock.nowMs() < untilMs) {
      atEachStep();
      this.#clock.pass(STEP_MS);
      await new Promise((resolve) => setImmediate(resolve));
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#running;
  }
}

Deno.test("a router tests itself at its start, and then every 5 s", async () => {
  await using fixture = new Fixture();

  await fixture.passUntil(16_000);

  assertEquals(fixture.startsMs, [0, 5000, 10_000, 15_000]);
});

Deno.test("a failed self-test is retried at once, and then every 5 s, however long the interval", async () => {
  await using fixture = new Fixture(60_000);
  await fixture.passUntil(0);
  fixture.isBroken = true;

  fixture.tester.onLoginFailure();
  await fixture.passUntil(15_000);

  assertEquals(fixture.startsMs, [0, 1000, 4000, 9000, 14_000]);
});

Deno.test("failed client logins trigger at most one self-test a second, and do not change its state", async () => {
  await using fixture = new Fixture();

  await fixture.passUntil(3000, () => fixture.tester.onLoginFailure());

  assertEquals(fixture.startsMs, [0, 1000, 2000, 3000]);
  assertEquals(fixture.tester.result().state, "passing");
});

Deno.test("a new primary is tested at once", async () => {
  await using fixture = new Fixture();
  await fixture.passUntil(2000);

  fixture.table = openIn(2);
  fixture.tester.onRoutes();
  await fixture.passUntil(2000);

  assertEquals(fixture.startsMs, [0, 2000]);
});

Deno.test("a drained router runs no tests until it resumes", async () => {
  await using fixture = new Fixture();
  await fixture.passUntil(1000);

  fixture.tester.setDrained(true);
  await fixture.passUntil(12_000);
  assertEquals(fixture.tester.result().state, "drained");

  fixture.tester.setDrained(false);
  await fixture.passUntil(12_000);
  assertEquals(fixture.startsMs, [0, 12_000]);
});

Deno.test("many standalone routers share two tests a second, up to an interval of a minute", () => {
  assertEquals([1, 10, 40, 120, 1000].map(stretchedIntervalMs), [5000, 5000, 20_000, 60_000, 60_000]);
});
