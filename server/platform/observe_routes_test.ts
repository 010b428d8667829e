import { assert, assertEquals } from "@std/assert";
import { withNode } from "../../tests/kits/server/api/api_kit.ts";

Deno.test("PUT /v1/log-level overrides the configured level until it is reset with null", () =>
  withNode(async ({ ask }) => {
    /** The effective level and the configured one. */
    const levels = async (): Promise<unknown[]> => {
      const { body } = await ask("GET", "/v1/log-level");
      return [body.level, body.configured];
    };
    assertEquals(await levels(), ["warning", "warning"]);

    const response = await ask("PUT", "/v1/log-level", { level: "debug" });
    assertEquals([response.status, response.body.level], [200, "debug"]);
    assertEquals(await levels(), ["debug", "warning"]);

    await ask("PUT", "/v1/log-level", { level: null });
    assertEquals(await levels(), ["warning", "warning"]);
  }, ["--log-level=warning"]));

Deno.test("POST /v1/metrics/reset zeroes counters and histograms, but not gauges", () =>
  withNode(async ({ ask }) => {
    const metricValue = async (name: string): Promise<number> => {
      const { body } = await ask("GET", "/metrics");
      const line = String(body.text).split("\n").find((line) => line.startsWith(`${name} `));
      return Number(line?.split(" ").at(-1));
    };
    await ask("PUT", "/v1/kv/a", { value: "1" });
    const applied = 'pgraft_proposals_total{outcome="applied"}';
    assert(await metricValue(applied) > 0);
    assert(await metricValue("pgraft_commit_duration_seconds_count") > 0);

    const { status } = await ask("POST", "/v1/metrics/reset", {});
    assertEquals(status, 200);
    assertEquals(await metricValue(applied), 0);
    assertEquals(await metricValue("pgraft_commit_duration_seconds_count"), 0);
    assertEquals(await metricValue("pgraft_has_leader"), 1);
  }));
