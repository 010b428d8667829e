/**
 * Tests the preflight checks of `pgraft adopt --from`, which migrates a server on another host: the source. The steps
 * share it, and run in order.
 *
 * `SourceServer` is a plain PostgreSQL with a shell. Its data directory is `pg/data`, in which its setup script runs,
 * and pgraft's nodes live in `node1`, `node2` and so on. `run()` and `adopt()` fail unless their command succeeds.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { SourceServer } from "./source_server.ts";

/** Meets the requirements of a migration: a limit on the WAL that slots keep, and replication connections. */
const SET_UP = `echo 'max_slot_wal_keep_size = 4GB' >>postgresql.conf
printf '%s\\n' 'local all all peer' 'host all postgres all trust' 'host replication postgres all trust' >pg_hba.conf`;
/**
 * A locale whose collation version is that of the C library, so that the dry run has a version to compare. It stands
 * in for en_US.UTF-8, which may not be installed: the C library resolves it to C.utf8.
 */
const LOCALE = "C_XX.utf8";

/** Runs a command that must fail in its own mount namespace, where `pg/disk` is an empty file system. */
function runFailingWithMountedDisk(source: SourceServer, command: string): Promise<string> {
  const script = `mount -t tmpfs -o uid=$(id -u postgres),mode=700 none pg/disk\n${command}`;
  return source.runFailing(`mkdir pg/disk; unshare --mount /bin/sh -ec "$SCRIPT"`, { SCRIPT: script });
}

/** Makes the database shop report no collation version, by replacing the function that returns it. */
async function hideCollationVersion(source: SourceServer): Promise<void> {
  const name = "pg_database_collation_actual_version";
  await source.run(`psql -X -h ${source.host} -p ${source.port} -U postgres shop \
  -c 'alter function ${name} rename to former; create function pg_catalog.${name}(oid) returns text return null'`);
}

Deno.test("the dry run of a migration", async (t) => {
  await using source = await SourceServer.startRemote({ network: "127.59.12", port: 25912 }, SET_UP);
  const dryRun = `--from postgresql://${source.host}:${source.port} --address ${source.network}.1 --dry-run`;
  await source.query(`create database shop template template0 locale '${LOCALE}'`);

  await t.step("accepts a source with the same C library", async () => {
    await source.adopt(dryRun);
  });

  await t.step("rejects a data directory that is a mount point", async () => {
    const command = `pgraft adopt --dir "$ROOT/node1" ${dryRun} --postgresql-data-dir pg/disk`;

    const output = await runFailingWithMountedDisk(source, command);

    assertMatch(output, /pg\/disk is a mount point/);
  });

  await t.step("rejects a source whose C library reports no collation version, such as Alpine's", async () => {
    await hideCollationVersion(source);

    const output = await source.adoptFailing(dryRun);

    assertMatch(output, /has version none on the source server but [\d.]+ on this host/);
  });
});
