import { assertEquals } from "@std/assert";
import type { WarmingJson } from "../../../server/platform/http/schemas.ts";
import { CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";

Deno.test("a switchover warns of a successor that may be cold, and proceeds", async () => {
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
