import { assertEquals } from "@std/assert";
import { startLedger } from "../../kits/postgres/mod.ts";
import { SourceServer } from "./source_server.ts";

/** Gives the server WAL segments of 64 MB, instead of the default 16 MB. */
const SET_UP = `printf '%s\\n' 'min_wal_size = 128MB' >>postgresql.conf
runuser -u postgres -- pg_resetwal --wal-segsize=64 .`;

Deno.test("a server with large WAL segments is adopted, configured, backed up and restored", async () => {
  await using server = await SourceServer.start("127.59.18", 1, 25918, SET_UP);
  // The ledger writes rows throughout, and remembers which were acknowledged.
  await using ledger = startLedger({ hosts: [server], everyMs: 50 });

  await server.adopt(`--postgresql-data-dir ${server.dataDir} --address ${server.host} --yes`);
  await server.run('pgraft ctl --config "$ROOT/node1/pgraft.conf" config set work_mem=7MB');
  await server.assertNothingLost(ledger);

  await server.run('pgraft stop --config "$ROOT/node1/pgraft.conf"');
  const restoredHost = await server.backUpAndRestore(1, ledger);
  assertEquals(await server.query("show work_mem", restoredHost), "7MB");
});
