import { assertEquals, assertMatch } from "@std/assert";
import { printText } from "../../kits/base/print.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { upgradeBlock } from "../../kits/postgres/upgrade_kit.ts";

/** Runs the guide's upgrade command, checks its exit code, and returns its output. */
export async function upgrade(cluster: PgCluster, flags = "", code = 0): Promise<string> {
  const output = await runShellOnNode(
    (await cluster.settled()).primary.agent,
    `${upgradeBlock("major").trim()} ${flags}`,
    code,
  );
  printText(output);
  return output;
}

/** Asserts that the upgrade fails with this error, and that the primary's epoch is unchanged. */
export async function assertRefusedBeforePause(cluster: PgCluster, flags: string, error: RegExp): Promise<void> {
  const { epoch } = await cluster.settled();
  assertMatch(await upgrade(cluster, flags, 1), error);
  assertEquals((await cluster.settled()).epoch, epoch);
}
