/**
 * Tests that failover does not depend on the wall clock. `withClocks()` runs each node with a clock that the test can
 * shift. The steps run in order on one cluster, and `underLoad()` keeps clients writing during each shift, and fails if
 * an acknowledged row is lost. `settled()` waits until all standbys stream, and returns the primary.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { listNames } from "../../../base/mod.ts";
import { canSetClocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { ROWS, runSteps, underLoad } from "../../kits/postgres/scenario_kit.ts";

const SECONDS_PER_DAY = 86_400;
const POSTGRES_ROOT = "/usr/lib/postgresql";

/** Returns how many days a server's clock is ahead of this process's. */
async function clockOffsetDays(node: PgNode): Promise<number> {
  const { rows } = await node.query("select extract(epoch from clock_timestamp())");
  const seconds = Number(rows[0]?.[0]) - Date.now() / 1000;
  // Adding 0 turns -0 into 0, which `assertEquals` treats as different.
  return Math.round(seconds / SECONDS_PER_DAY) + 0;
}

/** Returns the bin directory of the newest installed PostgreSQL, or null. */
async function newestBinDir(): Promise<string | null> {
  const versions = await listNames(POSTGRES_ROOT);
  const newest = versions.toSorted((a, b) => Number(a) - Number(b)).at(-1);
  return newest === undefined ? null : `${POSTGRES_ROOT}/${newest}/bin`;
}

/** Shifts one node's clock after another to an offset such as "+1d", and asserts that no acknowledged row is lost. */
async function shiftClocksUnderLoad(
  cluster: PgCluster,
  setClock: (nodeId: number, offset: string) => unknown,
  offset: string,
): Promise<void> {
  for (const node of cluster.nodes) {
    await underLoad(cluster, async ({ ledger }) => {
      await setClock(node.id, offset);
      assertEquals(await clockOffsetDays(node), Number.parseInt(offset));
      // Each call waits for `ROWS` more commits, which gives the cluster time to react.
      await ledger.untilAcknowledged(ROWS);
      await ledger.untilAcknowledged(ROWS);
    });
  }
}

const BIN_DIR = await newestBinDir();
const CAN_RUN = BIN_DIR !== null && await canSetClocks();
const NODE_IDS = [1, 2, 3];

Deno.test({ name: "wall clocks that jump", ignore: !CAN_RUN }, async (t) => {
  await withClocks(NODE_IDS, BIN_DIR, async ({ command, binDir, set }) => {
    await withPgCluster({ command, flags: { "postgresql-bin-dir": binDir } }, async (cluster) => {
      const before = await cluster.settled();

      await runSteps(t, cluster, [
        ["lose no row when set a day ahead", () => shiftClocksUnderLoad(cluster, set, "+1d")],
        ["lose no row when set a day behind", () => shiftClocksUnderLoad(cluster, set, "-1d")],
        ["lose no row when set right again", () => shiftClocksUnderLoad(cluster, set, "+0")],
        ["have caused no failover", async () => {
          const after = await cluster.settled();

          assertEquals(after.primary.id, before.primary.id);
          // Every change of primary starts a new epoch.
          assertEquals(after.epoch, before.epoch);
        }],
      ]);
    });
  });
});
