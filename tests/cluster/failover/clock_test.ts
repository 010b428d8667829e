import { assertEquals } from "@std/assert";
import { canSetClocks, withClocks } from "../../kits/nodes/clock_kit.ts";
import { type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { ROWS, underLoad } from "../../kits/postgres/scenario_kit.ts";

/** Returns a server's clock offset in days. */
async function clockOffsetDays(node: PgNode): Promise<number> {
  const { rows } = await node.query("select extract(epoch from clock_timestamp())");
  const seconds = Number(rows[0]?.[0]) - Date.now() / 1000;
  // Adding 0 turns -0 into 0, which `assertEquals` treats as different.
  return Math.round(seconds / 86_400) + 0;
}

const POSTGRES_ROOT = "/usr/lib/postgresql";

/** Returns the bin directory of the newest installed PostgreSQL, or null. */
async function newestBinDir(): Promise<string | null> {
  const versions: string[] = [];
  try {
    for await (const { name } of Deno.readDir(POSTGRES_ROOT)) versions.push(name);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
  const newest = versions.toSorted((a, b) => Number(a) - Number(b)).at(-1);
  return newest === undefined ? null : `${POSTGRES_ROOT}/${newest}/bin`;
}

const BIN_DIR = await newestBinDir();

Deno.test({
  name: "wall clocks that jump by a day cause no failover, and lose no acknowledged row",
  ignore: BIN_DIR === null || !await canSetClocks(),
  fn: () =>
    withClocks([1, 2, 3], BIN_DIR, async ({ command, binDir, set }) => {
      const flags = { "postgresql-bin-dir": binDir };
      await withPgCluster({ command, flags }, async (cluster) => {
        const before = await cluster.settled();

        for (const offset of ["+1d", "-1d", "+0"]) {
          for (const node of cluster.nodes) {
            // `underLoad()` keeps writing rows, and checks afterwards that every acknowledged one exists.
            await underLoad(cluster, async ({ ledger }) => {
              await set(node.id, offset);
              assertEquals(await clockOffsetDays(node), Number.parseInt(offset));

              await ledger.untilAcknowledged(ROWS);
              await ledger.untilAcknowledged(ROWS);
            });
          }
        }

        const after = await cluster.settled();
        assertEquals([after.primary.id, after.epoch], [before.primary.id, before.epoch]);
      });
    }),
});
