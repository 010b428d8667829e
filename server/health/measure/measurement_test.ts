// A `Measurement` holds a value that is costly to obtain. Each scrape of the metrics calls `refresh()`.

import { assertEquals } from "@std/assert";
import { manualClock } from "../../../tests/kits/raft/http/clock_kit.ts";
import { MEASURE_INTERVAL_MS, MEASURE_TIMEOUT_MS, Measurement } from "./measurement.ts";

const FIRST_VALUE = 7;

/** A source that first returns `FIRST_VALUE`, and from then on does `later`. */
function createSource(later: () => Promise<number>): { calls: number; measure: () => Promise<number> } {
  const source = {
    calls: 0,
    measure(): Promise<number> {
      source.calls += 1;
      return source.calls === 1 ? Promise.resolve(FIRST_VALUE) : later();
    },
  };
  return source;
}

const fail = (): Promise<number> => Promise.reject(new Error("EIO"));
const hang = (): Promise<number> => new Promise(() => {});

Deno.test("refresh() measures only once within the interval", async () => {
  const source = createSource(fail);
  const measurement = new Measurement(manualClock(), source.measure);

  await Promise.all([measurement.refresh(), measurement.refresh()]);
  await measurement.refresh();

  assertEquals(source.calls, 1);
  assertEquals(measurement.value, FIRST_VALUE);
});

Deno.test("refresh() replaces the old value with the error of a failed measurement", async () => {
  const clock = manualClock();
  const source = createSource(fail);
  const measurement = new Measurement(clock, source.measure);
  await measurement.refresh();

  clock.pass(MEASURE_INTERVAL_MS);
  await measurement.refresh();

  assertEquals(source.calls, 2);
  assertEquals(measurement.value, null);
  assertEquals(measurement.failure, "EIO");
});

/** Refreshes a measurement after its interval, and lets the timeout pass. */
async function refreshUntilTimeout(
  measurement: Measurement<number>,
  clock: ReturnType<typeof manualClock>,
): Promise<void> {
  clock.pass(MEASURE_INTERVAL_MS);
  const refreshed = measurement.refresh();
  clock.pass(MEASURE_TIMEOUT_MS);
  await refreshed;
}

Deno.test("refresh() returns without a value if the measurement hangs", async () => {
  const clock = manualClock();
  const measurement = new Measurement(clock, createSource(hang).measure);
  await measurement.refresh();

  await refreshUntilTimeout(measurement, clock);

  assertEquals(measurement.value, null);
});

Deno.test("refresh() starts no other measurement while one hangs", async () => {
  const clock = manualClock();
  const source = createSource(hang);
  const measurement = new Measurement(clock, source.measure);
  await measurement.refresh();

  for (let scrape = 0; scrape < 3; scrape++) await refreshUntilTimeout(measurement, clock);

  assertEquals(source.calls, 2, "the first measurement, and the one that hangs");
  assertEquals(measurement.value, null);
});
