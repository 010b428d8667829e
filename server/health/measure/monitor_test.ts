// Tests the monitor, which polls all members and keeps an hour of samples for the charts.

import { assertEquals } from "@std/assert";
import { FACTS_MS, factsWith, measuredWith, senderWith } from "../../../tests/kits/server/facts_kit.ts";
import { commitRateBetween } from "./facts.ts";
import { CHART_INTERVAL_MS, chartSampleOf, Monitor } from "./monitor.ts";
import type { ChartSampleJson } from "../schemas.ts";

const HEALTHY = factsWith();

type MemberQueries = Parameters<Monitor["measure"]>[0];

/** Node 3 does not answer, and node 2 has these samples. */
function fakeMembers(past: readonly ChartSampleJson[]): MemberQueries {
  const endpoint = <T>(answer: (id: number) => T) => ({
    ask: (id: number) => id === 3 ? Promise.reject(new Error("Gone")) : Promise.resolve(answer(id)),
  });
  return { vitals: endpoint(() => measuredWith()), samples: endpoint((id) => id === 2 ? past : []) };
}

Deno.test("a commit's latency is its local time and the wait for the fastest standbys of the rule", () => {
  const senders = [senderWith(2, 7, null), senderWith(3, 2, null), senderWith(4, 0.1, null)];
  const latency = (required: number): number | null =>
    chartSampleOf(
      FACTS_MS,
      factsWith({ cluster: { sync: { mode: "quorum", standbys: [2, 3, 5], required, degraded: false } } }),
      new Map([[1, measuredWith({ server: { senders } })]]),
    ).commit_ms;

  // A local commit takes 1 ms. Node 4 is not in the rule, and node 5 does not stream.
  assertEquals([0, 1, 2, 3].map(latency), [1, 3, 8, null]);
});

Deno.test("the probe's own commits are not counted as writes, and a standby has no rate", () => {
  const before = { atMs: 0, nextXid: 100, probe: { commits: 4, tookMs: 4 } };
  const after = { atMs: 5000, nextXid: 610, probe: { commits: 14, tookMs: 24 } };

  assertEquals(commitRateBetween(before, after), { writesPerSecond: 100, localCommitMs: 2 });
  assertEquals(commitRateBetween(before, { ...after, probe: before.probe }), null);
});

Deno.test("a monitor keeps one hour of samples, and continues without an unreachable member", async () => {
  let nowMs = FACTS_MS;
  const monitor = new Monitor(() => nowMs += CHART_INTERVAL_MS);

  for (let round = 0; round < 2000; round++) {
    await monitor.measure(fakeMembers([]), [1, 2, 3], () => HEALTHY);
  }

  assertEquals(monitor.samples.length, 720);
  assertEquals(monitor.samples.at(-1), {
    at_ms: nowMs,
    writes_per_second: 100,
    commit_ms: null,
    lag_bytes: 0,
    sessions: 10,
  });
  assertEquals([...monitor.vitals.values()].map(({ failure }) => failure), [null, null, "Gone"]);
});

Deno.test("a node that has just started takes the last hour from another", async () => {
  const past = [-4_000_000, -10_000, -5000, 1].map((ms) => chartSampleOf(FACTS_MS + ms, HEALTHY, new Map()));
  const monitor = new Monitor(() => FACTS_MS);
  await monitor.measure(fakeMembers(past), [1, 2, 3], () => HEALTHY);

  assertEquals(monitor.samples.map(({ at_ms }) => at_ms - FACTS_MS), [-10_000, -5000, 0]);
});

Deno.test("a member that stops answering keeps its last measurement for a while, and is then named", async () => {
  let nowMs = 0;
  const monitor = new Monitor(() => nowMs);
  const stuck = { ask: () => Promise.reject(new Error("Stuck")) };
  const failing = { vitals: stuck, samples: stuck };
  const after = async (seconds: number, ask: MemberQueries): Promise<unknown[]> => {
    nowMs = seconds * 1000;
    await monitor.measure(ask, [1], () => HEALTHY);
    const { server, failure } = monitor.vitals.get(1) ?? {};
    return [server !== undefined, failure, monitor.samples.at(-1)?.sessions];
  };

  assertEquals(await after(1, fakeMembers([])), [true, null, 5]);
  assertEquals(await after(11, failing), [true, null, null]);
  assertEquals(await after(21, failing), [false, "Stuck", null]);
  assertEquals(await after(26, fakeMembers([])), [true, null, 5]);
});
