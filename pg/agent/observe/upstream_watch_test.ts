// Tests how a standby measures the silence of its upstream, the server that it streams from, and its waits for WAL.
//
// The last argument of `recordActivity()` and `recordStream()` is the current time. `agoMs` is the age of the
// upstream's last message by PostgreSQL's wall clock, which may jump.

import { assertEquals } from "@std/assert";
import { systemClock } from "../../../base/mod.ts";
import { failoverDeadlines } from "../../cluster/mod.ts";
import { UpstreamWatch } from "./upstream_watch.ts";

const HOUR_MS = 3_600_000;

const START_MS = 0;

Deno.test("a message is dated by its age when it is first seen", () => {
  const upstream = new UpstreamWatch(START_MS);

  upstream.recordActivity({ messageId: "first", agoMs: 300 }, 1000);
  assertEquals(upstream.messageAtMs, 1000 - 300);

  upstream.recordActivity({ messageId: "first", agoMs: 400 }, 1100);
  assertEquals(upstream.messageAtMs, 1000 - 300);

  upstream.recordActivity({ messageId: "second", agoMs: 20 }, 1200);
  assertEquals(upstream.messageAtMs, 1200 - 20);
});

Deno.test("after the wall clock jumps ahead, a message is dated no earlier than the previous observation", () => {
  const upstream = new UpstreamWatch(START_MS);
  upstream.recordActivity({ messageId: "first", agoMs: 300 }, 1000);

  upstream.recordActivity({ messageId: "second", agoMs: HOUR_MS }, 1100);

  assertEquals(upstream.messageAtMs, 1000);
});

Deno.test("an observation without a message counts only as the earliest date of the next message", () => {
  const upstream = new UpstreamWatch(START_MS);
  upstream.recordActivity({ messageId: "first", agoMs: 300 }, 1000);

  upstream.recordActivity(null, 1400);
  assertEquals(upstream.messageAtMs, 1000 - 300);

  upstream.recordActivity({ messageId: "second", agoMs: HOUR_MS }, 1500);
  assertEquals(upstream.messageAtMs, 1400);
});

Deno.test("after the wall clock jumps back, a message is not dated in the future", () => {
  const upstream = new UpstreamWatch(START_MS);
  upstream.recordActivity({ messageId: "first", agoMs: 300 }, 1000);

  upstream.recordActivity({ messageId: "second", agoMs: -HOUR_MS }, 1600);

  assertEquals(upstream.messageAtMs, 1600);
});

Deno.test("a port that gives no answer counts as refusing only if its last answer was a refusal", () => {
  const upstream = new UpstreamWatch(START_MS);

  // `recordPort()` returns whether the port counts as refusing.
  assertEquals(upstream.recordPort("unknown"), false);
  assertEquals(upstream.recordPort("refused"), true);
  assertEquals(upstream.recordPort("unknown"), true);
  assertEquals(upstream.recordPort("listening"), false);
  assertEquals(upstream.recordPort("unknown"), false);
});

Deno.test("a hanging probe of the port times out without being repeated", async () => {
  const upstream = new UpstreamWatch(START_MS);
  let probes = 0;
  const hang = (): Promise<never> => {
    probes += 1;
    return new Promise(() => {});
  };

  assertEquals(await upstream.probePort(systemClock(), hang), "unknown");
  assertEquals(await upstream.probePort(systemClock(), hang), "unknown");
  assertEquals(probes, 1);
});

// The steps share one watch, and run in order. `blockedMs` is the wait on the current connection, which makes the
// standby reconnect. `unreachedMs` is the wait that is blamed on the upstream, and can lead to a failover (rule R40 in
// docs/internals/rules.md).
Deno.test("the wait for WAL counts against the upstream only after a reconnection has not helped", async (t) => {
  const electionMs = 1000;
  const failoverMs = 10_000;
  const upstream = new UpstreamWatch(START_MS);
  // `pid` is the WAL receiver's, `endLsn` the end of the standby's WAL, and `upstreamLsn` that of the upstream's.
  const waitsAt = (nowMs: number, stream: { pid: number | null; endLsn: number; upstreamLsn: number }): unknown =>
    upstream.recordStream(stream, failoverDeadlines(electionMs, failoverMs), nowMs);

  await t.step("an idle upstream causes no wait", () => {
    assertEquals(waitsAt(60_000, { pid: 7, endLsn: 100, upstreamLsn: 100 }), { unreachedMs: 0, blockedMs: 0 });
  });
  await t.step("pending WAL only blocks the first connection, however long that lasts", () => {
    // The wait began at 60 s, when the standby was last caught up.
    assertEquals(waitsAt(65_000, { pid: 7, endLsn: 100, upstreamLsn: 200 }), { unreachedMs: 0, blockedMs: 5000 });
    assertEquals(waitsAt(90_000, { pid: 7, endLsn: 100, upstreamLsn: 200 }), { unreachedMs: 0, blockedMs: 30_000 });
  });
  await t.step("once that connection has ended, it counts for at most half of failover_timeout", () => {
    // 5000 ms for the first connection, and 500 ms since it was last seen. So the wait now counts from 85 s.
    assertEquals(waitsAt(90_500, { pid: null, endLsn: 90, upstreamLsn: 200 }), { unreachedMs: 5500, blockedMs: 0 });
  });
  await t.step("a new connection does not end the wait", () => {
    // `blockedMs` counts from 91 s, when the new connection is first seen.
    assertEquals(waitsAt(91_000, { pid: 8, endLsn: 100, upstreamLsn: 200 }), { unreachedMs: 6000, blockedMs: 0 });
    assertEquals(waitsAt(96_000, { pid: 8, endLsn: 100, upstreamLsn: 200 }), { unreachedMs: 11_000, blockedMs: 5000 });
  });
  await t.step("new WAL ends the wait", () => {
    assertEquals(waitsAt(96_500, { pid: 8, endLsn: 150, upstreamLsn: 200 }), { unreachedMs: 0, blockedMs: 0 });
  });
});
