import { assertEquals } from "@std/assert";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { MEASURE_INTERVAL_MS, MEASURE_TIMEOUT_MS, Measurement } from "./measurement.ts";

Deno.test("a measurement is cached for its interval, and cleared when the next one fails", async () => {
  const clock = manualClock();
  let calls = 0;
  const measurement = new Measurement(
    clock,
    () => ++calls === 1 ? Promise.resolve(7) : Promise.reject(new Error("EIO")),
  );
  await Promise.all([measurement.refresh(), measurement.refresh()]);
  await measurement.refresh();

  assertEquals([calls, measurement.value], [1, 7]);

  clock.pass(MEASURE_INTERVAL_MS);
  await measurement.refresh();

  assertEquals([calls, measurement.value], [2, null]);
  assertEquals(measurement.failure, "EIO");
});

Deno.test("a hung measurement blocks no scrape, shows no old value, and is not started twice", async () => {
  const clock = manualClock();
  let calls = 0;
  const measurement = new Measurement(clock, () => ++calls === 1 ? Promise.resolve(7) : new Promise<number>(() => {}));
  await measurement.refresh();

  for (let scrape = 0; scrape < 3; scrape++) {
    clock.pass(MEASURE_INTERVAL_MS);
    const refreshed = measurement.refresh();
    clock.pass(MEASURE_TIMEOUT_MS);
    await refreshed;

    assertEquals([calls, measurement.value], [2, null]);
  }
});
