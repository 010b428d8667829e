import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { checkLedger, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { LACKS_NEW, NEW, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";

/** An earlier minor version of the major in `TEST_NEW_BIN_DIR`. */
const EARLIER_BIN = Deno.env.get("TEST_EARLIER_MINOR_BIN_DIR") ?? "";
const LACKS_MINOR = EARLIER_BIN === "" ? " (lacks an earlier minor version in TEST_EARLIER_MINOR_BIN_DIR)" : LACKS_NEW;

/** Returns the PostgreSQL version that each of the three nodes runs, by the guide's command. */
async function runningVersions({ agent }: PgNode): Promise<string[]> {
  const output = await runShellOnNode(agent, docBlock("docs/operate/upgrades.md#check"));
  return (output.match(/\d+\.\d+$/gm) ?? []).slice(-3);
}

Deno.test({
  name: `a minor upgrade and its rollback lose no acknowledged row${LACKS_MINOR}`,
  ignore: LACKS_MINOR !== "",
  fn: () => {
    let binDirLink = "";
    return withPgCluster({
      readyTimeoutMs: UPGRADE_WAIT_MS,
      flagsOf: () => ({ "postgresql-bin-dir": binDirLink }),
      prepare: (root) => {
        binDirLink = join(root, "bin");
        return Deno.symlink(EARLIER_BIN, binDirLink);
      },
    }, async (cluster) => {
      const node = cluster.node(1);
      await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });

      for (const binDir of [NEW.dir, EARLIER_BIN]) {
        const before = await runningVersions(node);

        // Repointing the link stands for installing a package, which changes nothing until the restart.
        await Deno.remove(binDirLink);
        await Deno.symlink(binDir, binDirLink);
        assertEquals(await runningVersions(node), before);

        await runShellOnNode(node.agent, docBlock("docs/operate/upgrades.md#minor"));
        const { version } = await findBinaries(binDir);
        assertEquals(await runningVersions(node), [version, version, version]);
        await ledger.untilAcknowledged(ROWS);
      }

      assertLedgerIntact(await checkLedger(cluster, ledger));
    });
  },
});
