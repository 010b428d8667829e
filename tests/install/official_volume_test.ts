/**
 * Tests `pgraft prepare-container`, the image's first step, on a data directory like those of the official image. It
 * runs without a container, in a mount namespace.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { SourceServer } from "../cluster/adopt/source_server.ts";

/** The exit code of a refusal. */
const REFUSED = 2;

/** Spreads settings over several files of the source server. */
const SET_UP = `printf '%s\\n' 'max_connections = 300' "include 'more.conf'" >>postgresql.conf
echo 'wal_keep_size = 2GB' >more.conf
echo "wal_level = 'logical'" >>postgresql.auto.conf
echo 'staff nobody app' >>pg_ident.conf`;

/**
 * Runs `prepare-container -- ARGS` with the data directory as the volume, after the shell commands `before`. Expects
 * the exit `code`, and returns the output followed by the generated configuration.
 */
function prepare(server: SourceServer, code: number, before = "", args = ""): Promise<string> {
  const script = `mount --bind pg/data pg/data; ${before}
export PGDATA="$ROOT/pg/data" PG_MAJOR=$(postgres -V | grep -o '[0-9]*' | head -n 1) DENO_DIR=/dev/null/deno
setpriv --reuid=postgres --regid=postgres --clear-groups --inh-caps=+dac_read_search --ambient-caps=+dac_read_search \\
  pgraft prepare-container "$ROOT/pg/run/pgraft.conf" -- ${args}
cat pg/run/pgraft.conf`;
  return server.run('unshare --mount /bin/sh -ec "$SCRIPT"', code, { SCRIPT: script });
}

Deno.test("the image takes over a volume of the official image as it is, or leaves it untouched", async (t) => {
  await using server = await SourceServer.start("127.59.16", 1, 25916, SET_UP);
  const assertUntouched = (): Promise<string> => server.run("test -f pg/data/PG_VERSION -a ! -e pg/data/pgraft");

  await t.step("refuses a tablespace that would move", async () => {
    await server.run("install -d -o postgres pg/data/space");
    await server.query(`create tablespace space location '${server.dataDir}/space'`);
    await server.control("stop");

    assertMatch(await prepare(server, REFUSED), /data\/space/);
    await assertUntouched();

    await server.control("start");
    await server.query("drop tablespace space");
    await server.control("stop");
  });

  await t.step("refuses a file that is mounted into the volume", async () => {
    assertMatch(await prepare(server, REFUSED, "mount --bind pg/data/more.conf pg/data/more.conf"), /more\.conf/);
    await assertUntouched();
  });

  await t.step("refuses an invalid server argument before moving anything", async () => {
    assertMatch(await prepare(server, REFUSED, "", "-c config_file=/etc/postgresql.conf"), /config_file/);
    await assertUntouched();
  });

  await t.step("refuses to empty unlogged tables without consent", async () => {
    await server.control("start");
    await server.query("create unlogged table cache as select 1");
    await server.control("stop");

    assertMatch(await prepare(server, REFUSED), /PGRAFT_EMPTY_UNLOGGED/);
    await assertUntouched();
  });

  await t.step("imports the parameters and ident maps into the cluster, only once", async () => {
    const written = await prepare(server, 0, "export PGRAFT_EMPTY_UNLOGGED=true");
    const expectedLines = [
      /^wal_level = logical$/m,
      /^max_connections = 300$/m,
      /^wal_keep_size = 2048$/m,
      /map staff nobody app/,
    ];
    assertEquals(expectedLines.filter((line) => !line.test(written)), []);

    // Once a Raft log exists, later edits of postgresql.conf are not imported.
    await server.run("mkdir pg/data/pgraft/raft; echo 'max_connections = 100' >>pg/data/pgdata/postgresql.conf");
    assertMatch(await prepare(server, 0), /^max_connections = 300$/m);
  });
});
