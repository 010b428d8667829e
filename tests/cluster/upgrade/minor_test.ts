// Follows the guide for a minor upgrade of PostgreSQL, and back, while a ledger's clients write rows and record which
// were acknowledged. `docBlock()` returns a command from the guide. The steps share one cluster and run in order.

import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { findBinaries } from "../../../pg/instance/mod.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { runShellOnNode } from "../../kits/docs/shell_kit.ts";
import { checkLedger, type PgCluster, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { LACKS_NEW, NEW, UPGRADE_WAIT_MS } from "../../kits/postgres/upgrade_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";

const NODES = 3;
/** Two minor versions of the same major. */
const EARLIER_BIN = Deno.env.get("TEST_EARLIER_MINOR_BIN_DIR") ?? "";
const LATER_BIN = NEW.dir;
/** Why the test is skipped; empty if it is not. */
const LACKS_MINOR = EARLIER_BIN === "" ? " (lacks an earlier minor version in TEST_EARLIER_MINOR_BIN_DIR)" : LACKS_NEW;

/** Runs a cluster whose bin_dir is the link `installed` in its root, which points at the earlier version. */
function withLinkedBinaries(run: (cluster: PgCluster) => Promise<void>): Promise<void> {
  let link = "";
  return withPgCluster({
    size: NODES,
    readyTimeoutMs: UPGRADE_WAIT_MS,
    prepare: (root) => {
      link = join(root, "installed");
      return Deno.symlink(EARLIER_BIN, link);
    },
    flagsOf: () => ({ "postgresql-bin-dir": link }),
  }, run);
}

/** Repoints the link, which stands for installing a package on every node. */
async function install(cluster: PgCluster, binDir: string): Promise<void> {
  const link = join(cluster.root, "installed");
  await Deno.remove(link);
  await Deno.symlink(binDir, link);
}

/** Returns the version that each node runs, which is the last column in the table of `pgraft ctl upgrade --check`. */
async function runningVersions(cluster: PgCluster): Promise<string[]> {
  const output = await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/upgrades.md#check"));
  return (output.match(/\d+\.\d+$/gm) ?? []).slice(-NODES);
}

Deno.test(`a change of the minor version:${LACKS_MINOR}`, { ignore: LACKS_MINOR !== "" }, async (t) => {
  await withLinkedBinaries(async (cluster) => {
    const step = orderedSteps(t);
    await using ledger = startLedger({ hosts: cluster.hosts(), everyMs: 20 });

    for (const [which, binDir] of Object.entries({ later: LATER_BIN, earlier: EARLIER_BIN })) {
      await step(`installing the ${which} version changes nothing yet`, async () => {
        const before = await runningVersions(cluster);

        await install(cluster, binDir);

        assertEquals(await runningVersions(cluster), before);
      });

      await step(`a rolling restart moves every node to the ${which} version`, async () => {
        const { version } = await findBinaries(binDir);

        // This is `pgraft ctl restart --all --yes`.
        await runShellOnNode(cluster.node(1).agent, docBlock("docs/operate/upgrades.md#minor"));

        assertEquals(await runningVersions(cluster), [version, version, version]);
      });

      await step(`clients write on the ${which} version`, () => ledger.untilAcknowledged(ROWS));
    }

    await step("no acknowledged row is lost", async () => assertLedgerIntact(await checkLedger(cluster, ledger)));
  });
});
