/**
 * Tests that pgraft does not assume the default size of WAL segments. The steps share a server, and run in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 * A ledger is a set of clients that keep inserting rows, and remember which were acknowledged.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { startLedger } from "../../kits/postgres/mod.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { SourceServer } from "./source_server.ts";

/** Gives the server WAL segments of 64 MB, instead of the default 16 MB. min_wal_size must be at least two of them. */
const SET_UP = `printf '%s\\n' 'min_wal_size = 128MB' >>postgresql.conf
runuser -u postgres -- pg_resetwal --wal-segsize=64 .`;

const CONFIG = '--config "$ROOT/node1/pgraft.conf"';

Deno.test("a server with large WAL segments", async (t) => {
  const step = orderedSteps(t);
  await using server = await SourceServer.startLocal({ network: "127.59.18", port: 25918 }, SET_UP);
  await using ledger = startLedger({ hosts: [server], everyMs: 50 });

  await step("is adopted", async () => {
    await server.adopt(`--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`);
  });

  await step("accepts a new setting", async () => {
    await server.run(`pgraft ctl ${CONFIG} config set work_mem=7MB`);
  });

  await step("has every acknowledged row", () => server.assertNothingLost(ledger));

  await step("is restored from a backup with that setting", async () => {
    // backUpAndRestore() starts node 1 itself.
    const node = 1;
    await server.run(`pgraft stop ${CONFIG}`);

    const restoredHost = await server.backUpAndRestore(node, ledger);

    assertEquals(await server.query("show work_mem", restoredHost), "7MB");
  });
});
