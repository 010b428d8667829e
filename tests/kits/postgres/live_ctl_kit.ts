import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { type CliResult, runMain } from "../cli/cli_kit.ts";
import type { PgCluster } from "./cluster.ts";
import { TEST_PASSWORD } from "./wire.ts";

/** The API socket of a node. */
export function ctlSocketOf(cluster: PgCluster, id = 1): string {
  return join(cluster.cluster.node(id).directory, "api.sock");
}

/** Runs a line of ctl against node 1. Single quotes join words. */
export function tryCtl(cluster: PgCluster, line: string, input = ""): Promise<CliResult> {
  const words = (line.match(/'[^']*'|\S+/g) ?? []).map((word) => word.replaceAll("'", ""));
  return runMain(["ctl", "--api", ctlSocketOf(cluster), ...words], { input, env: { PGPASSWORD: TEST_PASSWORD } });
}

/** Like {@linkcode tryCtl}, but asserts success and returns the output. */
export async function runCtl(cluster: PgCluster, line: string, input = ""): Promise<string> {
  const { code, out, err } = await tryCtl(cluster, line, input);
  assertEquals(code, 0, `${line}: ${out}${err}`);
  return out;
}
