import { assertEquals } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import type { Health } from "../health/health.ts";
import { HealthMonitor } from "./health.ts";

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
