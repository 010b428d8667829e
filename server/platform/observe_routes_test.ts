// `withNode()` runs a cluster of one node, and `ask()` sends a request to its API.
import { assertEquals, assertGreater } from "@std/assert";
import { type ApiTestNode, withNode } from "../../tests/kits/server/api/api_kit.ts";

const COUNTER = 'pgraft_proposals_total{outcome="applied"}';
const HISTOGRAM_COUNT = "pgraft_commit_duration_seconds_count";
const GAUGE = "pgraft_has_leader";

async function getLogLevels({ ask }: ApiTestNode): Promise<{ effective: unknown; configured: unknown }> {
  const { body } = await ask("GET", "/v1/log-level");
  return { effective: body.level, configured: body.configured };
}

async function getMetric({ ask }: ApiTestNode, series: string): Promise<number> {
  const { body } = await ask("GET", "/metrics");
  const line = String(body.text).split("\n").find((line) => line.startsWith(`${series} `));
  return Number(line?.split(" ").at(-1));
}

// The steps share a node, and run in order.
Deno.test("PUT /v1/log-level", (t) =>
  withNode(async (node) => {
    await t.step("overrides the configured level", async () => {
      assertEquals(await getLogLevels(node), { effective: "warning", configured: "warning" });

      const { status, body } = await node.ask("PUT", "/v1/log-level", { level: "debug" });

      assertEquals(status, 200);
      assertEquals(body.level, "debug");
      assertEquals(await getLogLevels(node), { effective: "debug", configured: "warning" });
    });

    await t.step("removes the override if the level is null", async () => {
      await node.ask("PUT", "/v1/log-level", { level: null });

      assertEquals(await getLogLevels(node), { effective: "warning", configured: "warning" });
    });
  }, ["--log-level=warning"]));

Deno.test("POST /v1/metrics/reset zeroes every kind of metric except gauges", () =>
  withNode(async (node) => {
    // A write goes through Raft, which both metrics count.
    await node.ask("PUT", "/v1/kv/a", { value: "1" });
    assertGreater(await getMetric(node, COUNTER), 0);
    assertGreater(await getMetric(node, HISTOGRAM_COUNT), 0);

    const { status } = await node.ask("POST", "/v1/metrics/reset", {});

    assertEquals(status, 200);
    assertEquals(await getMetric(node, COUNTER), 0);
    assertEquals(await getMetric(node, HISTOGRAM_COUNT), 0);
    assertEquals(await getMetric(node, GAUGE), 1, "the node still has a leader");
  }));
