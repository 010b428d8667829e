// Tests the monitor, which polls the nodes for their measurements ("vitals") and keeps an hour of samples for the
// charts. By default, a node measures 5 sessions, about 100 writes per second, and 1 ms for a commit without standbys.
// `HEALTHY` is the status of a cluster of the primary 1 and the standbys 2 and 3, at the time `FACTS_MS`.

import { assert, assertEquals } from "@std/assert";
import { FACTS_MS, factsWith, measuredWith, senderWith } from "../../../tests/kits/server/facts_kit.ts";
import { commitRateBetween } from "./facts.ts";
import { CHART_INTERVAL_MS, chartSampleOf, Monitor } from "./monitor.ts";
import type { ChartSampleJson } from "../schemas.ts";

const HOUR_MS = 3_600_000;
const HEALTHY = factsWith();

type NodeQueries = Parameters<Monitor["measure"]>[0];

/** Nodes 1 and 2 answer, and node 3 fails with "Gone". Only node 2 has samples of its own. */
function fakeNodes(samplesOfNode2: readonly ChartSampleJson[] = []): NodeQueries {
  const endpoint = <T>(answer: (id: number) => T) => ({
    ask: (id: number) => id === 3 ? Promise.reject(new Error("Gone")) : Promise.resolve(answer(id)),
  });
  return { vitals: endpoint(() => measuredWith()), samples: endpoint((id) => id === 2 ? samplesOfNode2 : []) };
}

const stuck = { ask: () => Promise.reject(new Error("Stuck")) };
const STUCK_NODES: NodeQueries = { vitals: stuck, samples: stuck };

/** A cluster whose commits wait for `required` of the synchronous standbys 2, 3 and 5. */
function clusterRequiring(required: number): typeof HEALTHY {
  return factsWith({ cluster: { sync: { mode: "quorum", standbys: [2, 3, 5], required, degraded: false } } });
}

// Node 4 is the fastest, but is not a synchronous standby. Node 5 does not stream.
const FLUSH_LAGS = [{ id: 2, lagMs: 7 }, { id: 3, lagMs: 2 }, { id: 4, lagMs: 0.1 }];
const SENDERS = FLUSH_LAGS.map(({ id, lagMs }) => senderWith(id, lagMs, null));
const VITALS_OF_PRIMARY = new Map([[1, measuredWith({ server: { senders: SENDERS } })]]);

Deno.test("chartSampleOf() adds the wait for the fastest synchronous standbys to a commit's latency", () => {
  const localCommitMs = 1;

  assertEquals(chartSampleOf(FACTS_MS, clusterRequiring(0), VITALS_OF_PRIMARY).commit_ms, localCommitMs);
  assertEquals(chartSampleOf(FACTS_MS, clusterRequiring(1), VITALS_OF_PRIMARY).commit_ms, localCommitMs + 2);
  assertEquals(chartSampleOf(FACTS_MS, clusterRequiring(2), VITALS_OF_PRIMARY).commit_ms, localCommitMs + 7);
});

Deno.test("chartSampleOf() has no commit latency if too few standbys stream", () => {
  assertEquals(chartSampleOf(FACTS_MS, clusterRequiring(3), VITALS_OF_PRIMARY).commit_ms, null);
});

// The probe is pgraft's own test transaction, which it commits on the primary again and again.

Deno.test("commitRateBetween() does not count the probe's commits as writes", () => {
  const before = { atMs: 0, nextXid: 100, probe: { commits: 4, tookMs: 4 } };
  // Five seconds and 510 transactions later. Ten of them were the probe's, and took 20 ms.
  const after = { atMs: 5000, nextXid: 610, probe: { commits: 14, tookMs: 24 } };

  assertEquals(commitRateBetween(before, after), { writesPerSecond: (510 - 10) / 5, localCommitMs: 20 / 10 });
});

Deno.test("commitRateBetween() has no rate for a standby, on which the probe commits nothing", () => {
  const probe = { commits: 4, tookMs: 4 };

  assertEquals(commitRateBetween({ atMs: 0, nextXid: 100, probe }, { atMs: 5000, nextXid: 610, probe }), null);
});

Deno.test("a monitor keeps the last hour of samples", async () => {
  let nowMs = FACTS_MS;
  const monitor = new Monitor(() => nowMs);

  while (nowMs < FACTS_MS + 3 * HOUR_MS) {
    nowMs += CHART_INTERVAL_MS;
    await monitor.measure(fakeNodes(), [1, 2, 3], () => HEALTHY);
  }

  assertEquals(monitor.samples.length, HOUR_MS / 5000, "one every five seconds");
  assertEquals(monitor.samples.at(-1)?.at_ms, nowMs);
});

Deno.test("a monitor samples the other nodes if one is unreachable", async () => {
  const monitor = new Monitor(() => FACTS_MS);

  await monitor.measure(fakeNodes(), [1, 2, 3], () => HEALTHY);

  assertEquals(monitor.samples, [{
    at_ms: FACTS_MS,
    writes_per_second: 100,
    // The primary has measured no flush lag of a standby.
    commit_ms: null,
    lag_bytes: 0,
    // Those of the nodes 1 and 2.
    sessions: 2 * 5,
  }]);
});

Deno.test("a monitor records the error of a node that has never answered, after 15 seconds", async () => {
  let nowMs = FACTS_MS;
  const monitor = new Monitor(() => nowMs);
  await monitor.measure(fakeNodes(), [1, 2, 3], () => HEALTHY);

  nowMs += 20_000;
  await monitor.measure(fakeNodes(), [1, 2, 3], () => HEALTHY);

  assertEquals([...monitor.vitals.values()].map(({ failure }) => failure), [null, null, "Gone"]);
});

Deno.test("a new monitor takes the last hour's samples from another node", async () => {
  // The first is more than an hour old, and the last is from the future.
  const offsetsMs = [-4_000_000, -10_000, -5000, 1];
  const samples = offsetsMs.map((offsetMs) => chartSampleOf(FACTS_MS + offsetMs, HEALTHY, new Map()));
  const monitor = new Monitor(() => FACTS_MS);

  await monitor.measure(fakeNodes(samples), [1, 2, 3], () => HEALTHY);

  // The sample at 0 is the monitor's own.
  assertEquals(monitor.samples.map(({ at_ms }) => at_ms - FACTS_MS), [-10_000, -5000, 0]);
});

/** Returns a new monitor after it has polled node 1 at each of these times. */
async function monitorAfter(polls: { atSecond: number; nodes: NodeQueries }[]): Promise<Monitor> {
  let nowMs = 0;
  const monitor = new Monitor(() => nowMs);
  for (const { atSecond, nodes } of polls) {
    nowMs = atSecond * 1000;
    await monitor.measure(nodes, [1], () => HEALTHY);
  }
  return monitor;
}

Deno.test("a monitor keeps a silent node's vitals for a while, but does not chart them", async () => {
  const { vitals, samples } = await monitorAfter([
    { atSecond: 1, nodes: fakeNodes() },
    { atSecond: 11, nodes: STUCK_NODES },
  ]);

  assert(vitals.get(1)?.server);
  assertEquals(vitals.get(1)?.failure, null);
  assertEquals(samples.map(({ sessions }) => sessions), [5, null]);
});

Deno.test("a monitor replaces a node's vitals with the error after 15 seconds of silence", async () => {
  const { vitals, samples } = await monitorAfter([
    { atSecond: 1, nodes: fakeNodes() },
    { atSecond: 11, nodes: STUCK_NODES },
    { atSecond: 21, nodes: STUCK_NODES },
  ]);

  assertEquals(vitals.get(1)?.server, undefined);
  assertEquals(vitals.get(1)?.failure, "Stuck");
  assertEquals(samples.at(-1)?.sessions, null);
});

Deno.test("a monitor clears the error when a silent node answers again", async () => {
  const { vitals, samples } = await monitorAfter([
    { atSecond: 1, nodes: fakeNodes() },
    { atSecond: 21, nodes: STUCK_NODES },
    { atSecond: 26, nodes: fakeNodes() },
  ]);

  assert(vitals.get(1)?.server);
  assertEquals(vitals.get(1)?.failure, null);
  assertEquals(samples.at(-1)?.sessions, 5);
});
