import { assertEquals } from "@std/assert";
import { systemClock } from "../../../base/mod.ts";
import type { Health } from "../../health/service/health.ts";
import { HealthMonitor } from "./health_monitor.ts";

Deno.test("HealthMonitor keeps checking after a check has failed", async () => {
  const stop = new AbortController();
  let checks = 0;
  const checked = (): Promise<never> => {
    if (++checks === 2) stop.abort();
    return Promise.reject(new Error("No answer"));
  };
  const health = { node: { stage: "running", clock: systemClock(), signal: stop.signal }, checked };

  // The callback returns the interval in milliseconds.
  await new HealthMonitor(health as unknown as Health, () => {}).run(() => 1);

  assertEquals(checks, 2);
});

Deno.test("HealthMonitor waits a whole interval after the node has joined before its first check", async () => {
  const stop = new AbortController();
  const clock = systemClock();
  let [ticks, checkedAt] = [0, 0];
  const node = { stage: "joining", clock, signal: stop.signal };
  const checked = (): Promise<never> => {
    checkedAt = ticks;
    stop.abort();
    return Promise.reject(new Error("No answer"));
  };

  await new HealthMonitor({ node, checked } as unknown as Health, () => {}).run(() => {
    // The node joins during the second interval, so the first check must follow the third.
    if (++ticks === 2) queueMicrotask(() => node.stage = "running");
    return 1;
  });

  assertEquals(checkedAt, 3);
});
