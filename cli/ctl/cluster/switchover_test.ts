// The warnings of `ctl switchover`, against a fake node. None of them stops the command.
//
// "Warming" loads the pages that are hot on the primary into a standby's cache. `share` is the fraction that the
// standby holds, and below 0.8 its cache counts as cold.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type { WarmingJson } from "../../../server/platform/http/schemas.ts";
import { ROUTER_API } from "../../../server/router/schemas.ts";
import { CLUSTER_RESPONSE } from "../../../server/status/schemas.ts";
import { ctl, fakeRoutes } from "../../../tests/kits/cli/ctl_kit.ts";
import { sampleOf } from "../../../tests/kits/server/api/sample_kit.ts";
import { EXIT } from "../../framework/failure.ts";

/**
 * Runs a switchover that must succeed, in a cluster where only node2 reports on warming, and returns its warnings.
 * Without a `target`, any standby may be chosen.
 */
async function switchOver({ node2, target }: { node2: Partial<WarmingJson> | null; target?: string }): Promise<string> {
  const members = [
    { id: 1, name: "node1", warming: null },
    { id: 2, name: "node2", warming: node2 && { error: null, ...node2 } },
    { id: 3, name: "node3", warming: null },
  ];
  const node = fakeRoutes({
    "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, { members }),
    "POST /v1/switchover": { primary: 2, epoch: 2, record: null },
  });

  const { code, err } = await ctl(["switchover", ...target ? [target] : [], "--yes"], node);
  assertEquals(code, EXIT.ok, err);
  return err;
}

Deno.test("switchover does not warn of a cold cache if warming is off", async () => {
  const warnings = await switchOver({ node2: null });

  assert(!warnings.includes("node2"), warnings);
});

Deno.test("switchover does not warn of a standby that holds most hot pages", async () => {
  const warnings = await switchOver({ node2: { state: "loaded", share: 0.9 } });

  assert(!warnings.includes("node2"), warnings);
});

Deno.test("switchover warns of a standby that holds too few hot pages", async () => {
  const warnings = await switchOver({ node2: { state: "loaded", share: 0.5 } });

  assertStringIncludes(warnings, "node2");
});

Deno.test("switchover warns of a target that is still loading, however far it has come", async () => {
  const warnings = await switchOver({ node2: { state: "loading", share: 0.9 }, target: "2" });

  assertStringIncludes(warnings, "node2");
});

Deno.test("switchover warns of a standby whose cache is in an unknown state", async () => {
  const warnings = await switchOver({ node2: { state: "unknown", share: null } });

  assertStringIncludes(warnings, "node2");
});

Deno.test("switchover does not warn of a cold standby that is not the target", async () => {
  const warnings = await switchOver({ node2: { state: "loaded", share: 0 }, target: "3" });

  assert(!warnings.includes("node2"), warnings);
});

/** The routers can't reach nodes 2 and 3 in the primary's site, nor node 4 in the site "west". */
const UNREACHABLE_TARGETS = [
  { target_id: 2, other_site: null, text: "node2-is-unreachable" },
  { target_id: 3, other_site: null, text: "node3-is-unreachable" },
  { target_id: 4, other_site: "west", text: "node4-is-unreachable" },
];

/** Runs a dry run that must succeed, and returns the texts of `UNREACHABLE_TARGETS` that it prints. */
async function warningsOfDryRun(...args: string[]): Promise<string[]> {
  const preflightSchema = ROUTER_API["POST /v1/router/preflight"].response;
  const node = fakeRoutes({
    "GET /v1/cluster": sampleOf(CLUSTER_RESPONSE, {}),
    "POST /v1/dry-run": { nodes: [1] },
    "POST /v1/router/preflight": sampleOf(preflightSchema, { unreachable_targets: UNREACHABLE_TARGETS }),
  });

  const { code, out, err } = await ctl(["switchover", ...args, "--dry-run"], node);
  assertEquals(code, EXIT.ok, err);
  return out.match(/node\d-is-unreachable/g) ?? [];
}

Deno.test("switchover --dry-run warns of each node in the primary's site that a router can't reach", async () => {
  assertEquals(await warningsOfDryRun(), ["node2-is-unreachable", "node3-is-unreachable"]);
});

Deno.test("switchover NODE --dry-run warns only of that node", async () => {
  assertEquals(await warningsOfDryRun("3"), ["node3-is-unreachable"]);
});

Deno.test("switchover --site --dry-run warns only of the nodes in that site", async () => {
  assertEquals(await warningsOfDryRun("--site", "west"), ["node4-is-unreachable"]);
});
