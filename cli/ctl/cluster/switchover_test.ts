import { assertEquals } from "@std/assert";
import type { WarmingJson } from "../../../server/platform/http/schemas.ts";
import { ROUTER_API } from "../../../server/router/schemas.ts";
import { CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";

Deno.test("switchover warns if the target's cache may be cold, and proceeds", async () => {
  const cases: [string, Partial<WarmingJson> | null, target: string[], warns: boolean][] = [
    ["warming is off", null, [], false],
    ["warm", { share: 0.9 }, [], false],
    ["with small buffers", { share: 0.5 }, [], true],
    ["almost loaded", { state: "loading", share: 0.9 }, ["2"], true],
    ["unknown", { state: "unknown", share: null }, [], true],
    ["cold, but not the target", { share: 0 }, ["3"], false],
  ];
  for (const [name, status, target, warns] of cases) {
    const warming = status && { state: "loaded", share: 1, error: null, ...status };
    const members = [1, 2, 3].map((id) => ({ id, name: `node${id}`, warming: id === 2 ? warming : null }));
    const node = fakeRoutes({
      "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, { members }),
      "POST /v1/switchover": { primary: 2, epoch: 2, record: null },
    });
    const { code, err } = await ctl(["switchover", ...target, "--yes"], node);

    assertEquals([code, err.includes("node2")], [0, warns], name);
  }
});

Deno.test("switchover --dry-run lists the routers that cannot reach the target, and succeeds", async () => {
  const unreachable = [[2, null], [3, null], [4, "west"]] as const;
  const preflight = sampleOf(ROUTER_API["POST /v1/router/preflight"].response, {
    unreachable_targets: unreachable.map(([id, site]) => ({ target_id: id, other_site: site, text: `blocked-${id}` })),
  });
  const cases: [args: string[], named: string[]][] = [
    [[], ["blocked-2", "blocked-3"]],
    [["3"], ["blocked-3"]],
    [["--site", "west"], ["blocked-4"]],
  ];
  for (const [args, named] of cases) {
    const node = fakeRoutes({
      "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, {}),
      "POST /v1/dry-run": { nodes: [1] },
      "POST /v1/router/preflight": preflight,
    });

    const { code, out } = await ctl(["switchover", ...args, "--dry-run"], node);

    assertEquals([code, [...out.match(/blocked-\d/g) ?? []]], [0, named]);
  }
});
