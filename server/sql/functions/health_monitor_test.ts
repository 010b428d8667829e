/**
 * `HealthMonitor` checks a node's health once in each interval, while the node's stage is "running".
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import type { Health } from "../../health/service/health.ts";
import { HealthMonitor } from "./health_monitor.ts";

const INTERVAL_MS = 1000;

/** Runs a monitor on a manual clock, for a node whose every health check fails. */
class MonitoredNode implements AsyncDisposable {
  /** The number of checks that the monitor has begun. */
  checks = 0;
  readonly clock = manualClock();
  readonly #stop = new AbortController();
  readonly signal = this.#stop.signal;
  readonly #running: Promise<void>;

  constructor(public stage: "joining" | "running") {
    const checked = (): Promise<never> => {
      this.checks += 1;
      return Promise.reject(new Error("No answer"));
    };
    // The monitor uses nothing else of the health service.
    const health = { node: this, checked } as unknown as Health;
    this.#running = new HealthMonitor(health, () => {}).run(() => INTERVAL_MS);
  }

  /** Advances the clock by one interval, and lets the monitor react. */
  async passInterval(): Promise<void> {
    this.clock.pass(INTERVAL_MS);
    await new Promise((resolve) => setImmediate(resolve));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stop.abort();
    await this.#running;
  }
}

Deno.test("HealthMonitor keeps checking after a check has failed", async () => {
  await using node = new MonitoredNode("running");

  await node.passInterval();
  await node.passInterval();

  assertEquals(node.checks, 2);
});

// A node that has only just joined has heard from no other, and would report an outage.
Deno.test("HealthMonitor first checks a node that has run for a whole interval", async () => {
  await using node = new MonitoredNode("joining");
  await node.passInterval();

  // The second interval has already begun, so the third is the first whole one.
  node.stage = "running";
  await node.passInterval();
  assertEquals(node.checks, 0);

  await node.passInterval();
  assertEquals(node.checks, 1);
});
