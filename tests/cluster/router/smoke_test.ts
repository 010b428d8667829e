// Quick checks of the router, pgraft's proxy on each node: logins, one switchover, and the number of metric series.
// The steps share a cluster and run in order. router_test.ts has the slower ones.

import { assert } from "@std/assert";
import * as v from "valibot";
import { okValue } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { LONG_TIMEOUT_FLAGS } from "../../kits/postgres/scenario_kit.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { runBasicSessionSteps, SESSION_FLAGS } from "./sessions.ts";

/** A budget, so that a label with many values, such as a request's path, cannot bloat /metrics unnoticed. */
const MAX_SERIES = 500;
/** The part of an OpenAPI document that lists the methods of each path. */
const OPENAPI = v.object({ paths: v.record(v.string(), v.record(v.string(), v.unknown())) });

/** Requests every route, with 1 for each path parameter. Without a token, that is counted but changes nothing. */
async function requestEveryRoute({ agent }: PgNode): Promise<void> {
  const { paths } = v.parse(OPENAPI, okValue(await agent.client.request("GET", "/openapi.json")));
  for (const [path, operations] of Object.entries(paths)) {
    const samplePath = path.replaceAll(/\{.*?\}/g, "1");
    for (const method of Object.keys(operations)) {
      const response = await agent.client.fetchUnauthenticated(samplePath, { method: method.toUpperCase() });
      await response.body?.cancel();
    }
  }
}

/** Returns the metric name of each series that a node exposes. */
async function seriesOf({ agent }: PgNode): Promise<string[]> {
  const metrics = String(okValue(await agent.client.request("GET", "/metrics")));
  return metrics.match(/^\w+/gm) ?? [];
}

async function exposesFewSeries(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  // The Raft leader has additional series for each member.
  await cluster.transferLeadership(primary.agent);
  await requestEveryRoute(primary);

  const series = await seriesOf(primary);

  assert(series.includes("pgraft_router_accepted_total"), "the router's series are counted too");
  assert(series.length <= MAX_SERIES, `${series.length} series`);
}

Deno.test("through the routers of three nodes:", (t) =>
  withSessionCluster({ flags: { ...LONG_TIMEOUT_FLAGS, ...SESSION_FLAGS } }, async (cluster) => {
    // The steps for logins and the switchover are in sessions.ts.
    await runBasicSessionSteps(t, cluster);
    await t.step(
      `the primary exposes at most ${MAX_SERIES} metric series after a request to every route`,
      () => exposesFewSeries(cluster),
    );
  }));
