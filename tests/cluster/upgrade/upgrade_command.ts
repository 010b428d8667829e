// Runs a major upgrade with the command of the upgrade guide. It first makes preflight checks, and then pauses the
// clients' sessions. The epoch rises whenever a primary is chosen anew.

import { assertEquals, assertMatch } from "@std/assert";
import { printText } from "../../kits/base/print.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { upgradeBlock } from "../../kits/postgres/upgrade_kit.ts";

/** Upgrades with these extra flags, checks the command's exit code, and returns its output. */
export async function upgrade(cluster: PgCluster, { flags = "", exitCode = 0 } = {}): Promise<string> {
  const { primary } = await cluster.settled();
  const output = await runShellOnNode(primary.agent, `${upgradeBlock("major").trim()} ${flags}`, exitCode);
  printText(output);
  return output;
}

/** Asserts that the upgrade fails with this error, and that the epoch is unchanged. */
export async function assertRefusedBeforePause(cluster: PgCluster, error: RegExp, { flags = "" } = {}): Promise<void> {
  const { epoch } = await cluster.settled();

  const output = await upgrade(cluster, { flags, exitCode: 1 });

  assertMatch(output, error);
  assertEquals((await cluster.settled()).epoch, epoch);
}
