// What the steps of tests/cluster/settings have in common.

import { assert } from "@std/assert";
import { okValue } from "../nodes/mod.ts";
import type { PgCluster, PgNode } from "./mod.ts";
import { type FaultUnderLoad, post, underLoad } from "./scenario_kit.ts";

/**
 * Runs a step with substeps while clients write, and asserts that no acknowledged row is lost. Throws if it fails,
 * because the following steps would start from a broken state.
 */
export async function runGroupUnderLoad(
  t: Deno.TestContext,
  cluster: PgCluster,
  name: string,
  run: (t: Deno.TestContext, scenario: FaultUnderLoad) => Promise<void>,
): Promise<void> {
  const isOk = await t.step(name, (t) => underLoad(cluster, (scenario) => run(t, scenario), "light"));
  assert(isOk, `Not tried: what follows "${name}"`);
}

/** Changes the cluster's configuration, and returns its new version. */
export async function changeConfig(node: PgNode, change: unknown): Promise<number> {
  const { version } = okValue(await post(node, "/v1/config", change)) as { version: number };
  return version;
}

/** Restores a version of the configuration, and returns the new version that this creates. */
export async function rollBackConfig(node: PgNode, to: number): Promise<number> {
  const { version } = okValue(await post(node, "/v1/config/rollback", { version: to })) as { version: number };
  return version;
}

/** Asserts that a change of the configuration is refused, and returns the reason. */
export async function refusalOf(node: PgNode, change: unknown): Promise<string> {
  const response = await post(node, "/v1/config", change);
  assert(response.kind !== "ok", JSON.stringify(response));
  return response.detail;
}
