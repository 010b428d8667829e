// Tests how a standby measures the silence of its upstream, and its waits for WAL.

import { assertEquals } from "@std/assert";
import { systemClock } from "../../../base/mod.ts";
import { failoverDeadlines } from "../../cluster/mod.ts";
import { UpstreamWatch } from "./upstream_watch.ts";

const HOUR_MS = 3_600_000;

Deno.test("a wall clock jump between two observations does not make the upstream appear silent", () => {
  const upstream = new UpstreamWatch(0);
  const cases = [
    // Time, last message, and its expected arrival time. Only the first message may predate the previous observation.
    [1000, { messageId: "a", agoMs: 300 }, 700],
    [1100, { messageId: "a", agoMs: 400 }, 700],
    [1200, { messageId: "b", agoMs: 20 }, 1180],
    [1300, { messageId: "c", agoMs: HOUR_MS }, 1200],
    [1400, null, 1200],
    [1500, { messageId: "d", agoMs: HOUR_MS }, 1400],
    [1600, { messageId: "e", agoMs: -HOUR_MS }, 1600],
  ] as const;

  for (const [nowMs, lastMessage, messageAtMs] of cases) {
    upstream.recordActivity(lastMessage, nowMs);
    assertEquals(upstream.messageAtMs, messageAtMs);
  }
});

Deno.test("an upstream that has refused still counts as refusing when its address vanishes", () => {
  const upstream = new UpstreamWatch(0);
  const ports = ["unknown", "refused", "unknown", "listening", "unknown"] as const;

  assertEquals(ports.map((port) => upstream.recordPort(port)), [false, true, true, false, false]);
});

Deno.test("a hanging name lookup blocks no observation, and is not repeated", async () => {
  const upstream = new UpstreamWatch(0);
  let probes = 0;
  const hang = (): Promise<never> => new Promise(() => probes++);

  assertEquals(await upstream.probePort(systemClock(), hang), "unknown");
  assertEquals(await upstream.probePort(systemClock(), hang), "unknown");
  assertEquals(probes, 1);
});

Deno.test("the wait for WAL counts against the upstream only after a reconnection has not helped (R40)", () => {
  const upstream = new UpstreamWatch(0);
  const cases = [
    // name, time, walreceiver, own LSN, upstream's LSN, unreachedMs, blockedMs
    ["an idle upstream", 60_000, 7, 100, 100, 0, 0],
    ["pending WAL", 65_000, 7, 100, 200, 0, 5000],
    ["a walreceiver that does not exit", 90_000, 7, 100, 200, 0, 30_000],
    ["no connection", 90_500, null, 90, 200, 5500, 0],
    ["a new connection", 91_000, 8, 100, 200, 6000, 0],
    ["which blocks too", 96_000, 8, 100, 200, 11_000, 5000],
    ["new WAL", 96_500, 8, 150, 200, 0, 0],
  ] as const;

  for (const [name, nowMs, pid, endLsn, upstreamLsn, unreachedMs, blockedMs] of cases) {
    const waits = upstream.recordStream({ pid, endLsn, upstreamLsn }, failoverDeadlines(1000, 10_000), nowMs);
    assertEquals(waits, { unreachedMs, blockedMs }, name);
  }
});
