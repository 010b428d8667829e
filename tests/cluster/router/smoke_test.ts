// A quick subset of router_test.ts, and a bound on the number of metric series.

import { assert } from "@std/assert";
import * as v from "valibot";
import { okValue } from "../../kits/nodes/mod.ts";
import type { PgCluster } from "../../kits/postgres/cluster.ts";
import { type ClusterStep, LONG_TIMEOUT_FLAGS, runSteps } from "../../kits/postgres/scenario_kit.ts";
import { withSessionCluster } from "../../kits/postgres/session_kit.ts";
import { BASIC_SESSION_STEPS, SESSION_FLAGS } from "./sessions.ts";

const MAX_IDLE_SERIES = 500;
const OPENAPI = v.object({ paths: v.record(v.string(), v.record(v.string(), v.unknown())) });

async function exposesFewSeries(cluster: PgCluster): Promise<void> {
  const { primary: { agent } } = await cluster.settled();
  // The Raft leader has additional series for each member.
  await cluster.transferLeadership(agent);

  const { paths } = v.parse(OPENAPI, okValue(await agent.client.request("GET", "/openapi.json")));
  for (const [path, operations] of Object.entries(paths)) {
    const samplePath = path.replaceAll(/\{.*?\}/g, "1");
    for (const method of Object.keys(operations)) {
      // Without a token, a request is counted but changes nothing.
      const response = await agent.client.fetchUnauthenticated(samplePath, { method: method.toUpperCase() });
      await response.body?.cancel();
    }
  }

  const series = String(okValue(await agent.client.request("GET", "/metrics"))).match(/^\w+/gm) ?? [];
  assert(series.some((name) => name === "pgraft_router_accepted_total"));
  assert(series.length <= MAX_IDLE_SERIES, `${series.length} series`);
}

const STEPS: readonly ClusterStep[] = [
  ...BASIC_SESSION_STEPS,
  [`the primary exposes at most ${MAX_IDLE_SERIES} metric series after a request to every route`, exposesFewSeries],
];

Deno.test("through the routers of three nodes:", (t) =>
  withSessionCluster(
    { flags: { ...LONG_TIMEOUT_FLAGS, ...SESSION_FLAGS } },
    (cluster) => runSteps(t, cluster, STEPS),
  ));
