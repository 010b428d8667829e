import { assertEquals } from "@std/assert";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import {
  createMeasurement,
  MEASURE_INTERVAL_MS,
  MEASURE_TIMEOUT_MS,
} from "./resources.ts";

Deno.test("a measurement is shared within its interval, and forgotten when the next one fails", async () => {
  const clock = manualClock();
  let calls = 0;
  const { refresh, last } = createMeasurement(
    clock,
    () => ++calls === 1 ? Promise.resolve(7) : Promise.reject(new Error("EIO")),
  );
  await Promise.all([refresh(), refresh()]);
  await refresh();
  assertEquals([calls, last()], [1, 7]);
  clock.pass(MEASURE_INTERVAL_MS);
  await refresh();
  assertEquals([calls, last()], [2, null]);
});

Deno.test("a hung measurement blocks no scrape, shows no old value, and is not started twice", async () => {
  const clock = manualClock();
  let calls = 0;
  const { refresh, last } = createMeasurement(
    clock,
    () => ++calls === 1 ? Promise.resolve(7) : new Promise<number>(() => {}),
  );
  await refresh();
  for (let scrape = 0; scrape < 3; scrape++) {
    clock.pass(MEASURE_INTERVAL_MS);
    const refreshed = refresh();
    clock.pass(MEASURE_TIMEOUT_MS);
    await refreshed;
    assertEquals([calls, last()], [2, null]);
  }
});
