import { assertEquals } from "@std/assert";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { MEASURE_INTERVAL_MS, MEASURE_TIMEOUT_MS, Measurement } from "./measurement.ts";

Deno.test("a measurement is shared within its interval, and forgotten when the next one fails", async () => {
  const clock = manualClock();
  let calls = 0;
  const one = new Measurement(clock, () => ++calls === 1 ? Promise.resolve(7) : Promise.reject(new Error("EIO")));
  await Promise.all([one.refresh(), one.refresh()]);
  await one.refresh();
  assertEquals([calls, one.value], [1, 7]);
  clock.pass(MEASURE_INTERVAL_MS);
  await one.refresh();
  assertEquals([calls, one.value], [2, null]);
  assertEquals(one.failure, "EIO");
});

Deno.test("a hung measurement blocks no scrape, shows no old value, and is not started twice", async () => {
  const clock = manualClock();
  let calls = 0;
  const one = new Measurement(clock, () => ++calls === 1 ? Promise.resolve(7) : new Promise<number>(() => {}));
  await one.refresh();
  for (let scrape = 0; scrape < 3; scrape++) {
    clock.pass(MEASURE_INTERVAL_MS);
    const refreshed = one.refresh();
    clock.pass(MEASURE_TIMEOUT_MS);
    await refreshed;
    assertEquals([calls, one.value], [2, null]);
  }
});
