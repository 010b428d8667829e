import { assertEquals } from "@std/assert";
import { systemClock } from "../../../base/mod.ts";
import type { Health } from "../../health/service/health.ts";
import { HealthMonitor } from "./health_monitor.ts";

Deno.test("a periodic check that fails is followed by the next", async () => {
  const stop = new AbortController();
  let checks = 0;
  const checked = (): Promise<never> => {
    if (++checks === 2) stop.abort();
    return Promise.reject(new Error("No answer"));
  };
  const health = { node: { stage: "running", clock: systemClock(), signal: stop.signal }, checked };
  await new HealthMonitor(health as unknown as Health, () => {}).run(() => 1);
  assertEquals(checks, 2);
});

Deno.test("a node that has just joined has a whole period to hear the others before its first check", async () => {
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
    // It joins during the second wait.
    if (++ticks === 2) queueMicrotask(() => node.stage = "running");
    return 1;
  });
  assertEquals(checkedAt, 3);
});
