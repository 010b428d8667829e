import { assertEquals } from "@std/assert";
import { systemClock } from "../../base/mod.ts";
import { UpstreamWatch } from "./standby.ts";

const HOUR_MS = 3_600_000;

Deno.test("a clock that jumps between two looks does not silence an upstream", () => {
  const upstream = new UpstreamWatch(0);
  const cases = [
    // What the first look finds may be long past.
    [1000, { messageId: "a", agoMs: 300 }, 700],
    [1100, { messageId: "a", agoMs: 400 }, 700],
    [1200, { messageId: "b", agoMs: 20 }, 1180],
    [1300, { messageId: "c", agoMs: HOUR_MS }, 1200],
    [1400, null, 1200],
    [1500, { messageId: "d", agoMs: HOUR_MS }, 1400],
    [1600, { messageId: "e", agoMs: -HOUR_MS }, 1600],
  ] as const;
  for (const [nowMs, sign, messageAtMs] of cases) {
    upstream.recordActivity(sign, nowMs);
    assertEquals(upstream.messageAtMs, messageAtMs);
  }
});

Deno.test("an upstream that has refused still counts as refusing when its address vanishes", () => {
  const upstream = new UpstreamWatch(0);
  const ports = ["unknown", "refused", "unknown", "listening", "unknown"] as const;
  assertEquals(ports.map((port) => upstream.recordPort(port)), [false, true, true, false, false]);
});

Deno.test("a name lookup that hangs holds up no observation, and is not repeated", async () => {
  const upstream = new UpstreamWatch(0);
  let probes = 0;
  const hang = (): Promise<never> => new Promise(() => probes++);
  assertEquals(await upstream.probePort(systemClock(), hang), "unknown");
  assertEquals(await upstream.probePort(systemClock(), hang), "unknown");
  assertEquals(probes, 1);
});
