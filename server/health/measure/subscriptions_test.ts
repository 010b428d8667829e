// PostgreSQL has no failed state for a logical replication subscription, so it is inferred from a series of samples. A
// subscription fails after 10 seconds of bad samples, and recovers 15 seconds after the last one.

import { assertEquals } from "@std/assert";
import { SubscriptionWatch } from "./subscriptions.ts";

const SAMPLE_INTERVAL_MS = 5000;

/** With "error", the subscription receives, but has had another error since the last sample. */
type Sample = "ok" | "disconnected" | "error" | "disabled";

/** Shows a watch the samples at 0, 5, 10… seconds, and returns the seconds at which the subscription is failing. */
function failingSeconds(samples: readonly Sample[]): number[] {
  const watch = new SubscriptionWatch();
  const seconds = [];
  // PostgreSQL's counter is cumulative, and has errors from before the first sample.
  let errors = 7;
  for (const [index, sample] of samples.entries()) {
    if (sample === "error") errors += 1;
    const subscription = { id: 1, name: "s", database: "d", isReceiving: sample !== "disconnected", errors };
    const nowMs = index * SAMPLE_INTERVAL_MS;
    watch.note(sample === "disabled" ? [] : [subscription], nowMs);
    if (watch.failing.length > 0) seconds.push(nowMs / 1000);
  }
  return seconds;
}

Deno.test("a subscription does not fail for errors that it once had", () => {
  assertEquals(failingSeconds(["ok", "ok", "ok", "ok"]), []);
});

Deno.test("a subscription does not fail for short interruptions", () => {
  assertEquals(failingSeconds(["disconnected", "disconnected", "ok", "ok", "ok", "error", "ok", "ok", "ok"]), []);
});

Deno.test("a subscription fails after 10 seconds without a connection", () => {
  assertEquals(failingSeconds(["disconnected", "disconnected", "disconnected", "disconnected"]), [10, 15]);
});

Deno.test("a subscription fails after 10 seconds of errors, although it receives", () => {
  // The first error is at 5 seconds.
  assertEquals(failingSeconds(["ok", "error", "error", "error"]), [15]);
});

Deno.test("a subscription that works on and off fails until 15 seconds after its last bad sample", () => {
  // The first bad sample is at 0 seconds, and the last at 20.
  const samples: Sample[] = ["disconnected", "ok", "disconnected", "ok", "error", "ok", "ok", "ok", "ok"];

  assertEquals(failingSeconds(samples), [10, 15, 20, 25, 30]);
});

Deno.test("a subscription's failure is forgotten when it is disabled", () => {
  assertEquals(failingSeconds(["disconnected", "disconnected", "disconnected", "disabled", "disconnected"]), [10]);
});
