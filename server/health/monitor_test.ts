import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  SITUATION_MS,
  situationWith,
} from "../../tests/kits/server/overview/situation_kit.ts";
import { commitRateBetween } from "./facts.ts";
import {
  CHART_INTERVAL_MS,
  chartSampleOf,
  type ClusterMonitor,
  createClusterMonitor,
} from "./monitor.ts";
import type { ChartSampleJson } from "./schemas.ts";

const HEALTHY = situationWith();

type Questions = Parameters<ClusterMonitor["measure"]>[0];

/** Node 3 does not answer, and node 2 has these samples. */
function askerOf(past: readonly ChartSampleJson[]): Questions {
  const by = <T>(answer: (id: number) => T) => ({
    ask: (id: number) =>
      id === 3
        ? Promise.reject(new Error("Gone"))
        : Promise.resolve(answer(id)),
  });
  return {
    vitals: by((id) => present(HEALTHY.vitals.get(id), "vitals")),
    samples: by((id) => id === 2 ? past : []),
  };
}

Deno.test("a commit's latency is its local time and the wait for the fastest standbys of the rule", () => {
  const standbys = [[2, 7], [3, 2], [4, 0.1]].map(([id = 0, flushMs = 0]) => ({
    id,
    flushMs,
    replayMs: null,
  }));
  const latency = (required: number): number | null =>
    chartSampleOf(situationWith({
      load: { standbys },
      cluster: {
        sync: {
          mode: "quorum",
          standbys: [2, 3, 5],
          required,
          degraded: false,
        },
      },
    })).commit_ms;
  assertEquals([0, 1, 2, 3].map(latency), [1, 3, 8, null]);
});

Deno.test("the probe's own commits are not counted as writes, and a standby has no rate", () => {
  const before = { atMs: 0, nextXid: 100, probe: { commits: 4, tookMs: 4 } };
  const after = {
    atMs: 5000,
    nextXid: 610,
    probe: { commits: 14, tookMs: 24 },
  };
  assertEquals(commitRateBetween(before, after), {
    writesPerSecond: 100,
    localCommitMs: 2,
  });
  assertEquals(
    commitRateBetween(before, { ...after, probe: before.probe }),
    null,
  );
});

Deno.test("a monitor keeps one hour, however long it runs, and goes on without a member", async () => {
  let nowMs = SITUATION_MS;
  const monitor = createClusterMonitor(() => nowMs += CHART_INTERVAL_MS);
  for (let round = 0; round < 2000; round++) {
    await monitor.measure(askerOf([]), [1, 2, 3], () => HEALTHY.cluster);
  }
  assertEquals(monitor.samples().length, 720);
  assertEquals(monitor.samples().at(-1), {
    at_ms: nowMs,
    writes: 100,
    commit_ms: null,
    lag_bytes: 0,
    sessions: 10,
  });
  assertEquals([...monitor.measurements().vitals.keys()], [1, 2]);
});

Deno.test("a node that has just started takes the last hour from another", async () => {
  const past = [-4_000_000, -10_000, -5000, 1].map((ms) =>
    chartSampleOf({ ...HEALTHY, nowMs: SITUATION_MS + ms })
  );
  const monitor = createClusterMonitor(() => SITUATION_MS);
  await monitor.measure(askerOf(past), [1, 2, 3], () => HEALTHY.cluster);
  assertEquals(monitor.samples().map(({ at_ms }) => at_ms - SITUATION_MS), [
    -10_000,
    -5000,
    0,
  ]);
});

Deno.test("a trouble keeps its time while its numbers change or a measurement is missing, but not after it was mended", () => {
  const monitor = createClusterMonitor(() => 0);
  const since = (seconds: number, lagBytes: number): number | undefined =>
    monitor.troubles(
      situationWith({ nowMs: seconds * 1000, member: { lag_bytes: lagBytes } }),
    )[0]?.since_ms;
  assertEquals(
    [
      since(1, 1e8),
      since(6, 2e8),
      since(11, 0),
      since(16, 3e8),
      since(21, 0),
      since(60, 1e8),
    ],
    [1000, 1000, undefined, 1000, undefined, 60_000],
  );
});

Deno.test("a member that stops answering keeps its last measurement for a while, and is then named", async () => {
  let nowMs = 0;
  const monitor = createClusterMonitor(() => nowMs);
  const stuck = { ask: () => Promise.reject(new Error("Stuck")) };
  const failing = { vitals: stuck, samples: stuck };
  const after = async (seconds: number, ask: Questions): Promise<unknown[]> => {
    nowMs = seconds * 1000;
    await monitor.measure(ask, [1], () => HEALTHY.cluster);
    const { vitals, unmeasured } = monitor.measurements();
    return [
      vitals.has(1),
      unmeasured.get(1),
      monitor.samples().at(-1)?.sessions,
    ];
  };
  assertEquals(await after(1, askerOf([])), [true, undefined, 5]);
  assertEquals(await after(11, failing), [true, undefined, null]);
  assertEquals(await after(21, failing), [false, "Stuck", null]);
  assertEquals(await after(26, askerOf([])), [true, undefined, 5]);
});
