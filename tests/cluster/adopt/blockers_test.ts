/**
 * Tests the preflight checks of `pgraft adopt --from`. `SourceServer` is a plain PostgreSQL with a shell, whose
 * `run()` and `adopt()` take the expected exit code as their second argument.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { SourceServer } from "./source_server.ts";

const SET_UP = `echo 'max_slot_wal_keep_size = 4GB' >>postgresql.conf
printf '%s\\n' 'local all all peer' 'host all postgres all trust' 'host replication postgres all trust' >pg_hba.conf`;
/** This is C.utf8, but it has the C library's version, like en_US.UTF-8, which may not be installed. */
const LOCALE = "C_XX.utf8";

Deno.test("the dry run of a migration", async (t) => {
  await using source = await SourceServer.start("127.59.12", 9, 25912, SET_UP);
  const dryRun = `--from postgresql://${source.host}:${source.port} --address ${source.network}.1 --dry-run`;
  await source.query(`create database shop template template0 locale '${LOCALE}'`);

  await t.step("accepts a source with the same C library", async () => {
    await source.adopt(dryRun);
  });

  await t.step("rejects a data directory that is a mount point", async () => {
    const script = `mount -t tmpfs -o uid=$(id -u postgres),mode=700 none pg/disk
pgraft adopt --dir "$ROOT/node1" ${dryRun} --postgresql-data-dir pg/disk`;

    const output = await source.run(`mkdir pg/disk; unshare --mount /bin/sh -ec "$SCRIPT"`, 1, { SCRIPT: script });
    assertMatch(output, /pg\/disk is a mount point/);
  });

  await t.step("rejects a source whose C library reports no collation version, such as Alpine's", async () => {
    const name = "pg_database_collation_actual_version";
    await source.run(`psql -X -h ${source.host} -p ${source.port} -U postgres shop -c "$SQL"`, 0, {
      SQL: `alter function ${name} rename to former; create function pg_catalog.${name}(oid) returns text return null`,
    });

    assertMatch(await source.adopt(dryRun, 1), /has version none on the source server but [\d.]+ on this host/);
  });
});
