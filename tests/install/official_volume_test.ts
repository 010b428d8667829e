import { assertEquals, assertMatch } from "@std/assert";
import { SourceServer } from "../cluster/adopt/source_server.ts";

const SET_UP = `printf '%s\\n' 'max_connections = 300' "include 'more.conf'" >>postgresql.conf
echo 'wal_keep_size = 2GB' >more.conf
echo "wal_level = 'logical'" >>postgresql.auto.conf
echo 'staff nobody app' >>pg_ident.conf`;

/** Runs what the image runs first, with the data directory as the volume, and prints the configuration. */
function prepare(server: SourceServer, code: number, before = "", args = ""): Promise<string> {
  const script = `mount --bind pg/data pg/data; ${before}
export PGDATA="$ROOT/pg/data" PG_MAJOR=$(postgres -V | grep -o '[0-9]*' | head -n 1) DENO_DIR=/dev/null/deno
setpriv --reuid=postgres --regid=postgres --clear-groups --inh-caps=+dac_read_search --ambient-caps=+dac_read_search \\
  pgraft prepare-container "$ROOT/pg/run/pgraft.conf" -- ${args}
cat pg/run/pgraft.conf`;
  return server.run('unshare --mount /bin/sh -ec "$SCRIPT"', code, { SCRIPT: script });
}

Deno.test("the image takes a volume of the official image as it is, or leaves it alone", async (t) => {
  await using server = await SourceServer.start("127.59.16", 1, 25916, SET_UP);
  const isUntouched = (): Promise<string> => server.run("test -f pg/data/PG_VERSION -a ! -e pg/data/pgraft");

  await t.step("a tablespace that would move is refused", async () => {
    await server.run("install -d -o postgres pg/data/space");
    await server.query(`create tablespace space location '${server.dataDir}/space'`);
    await server.control("stop");
    assertMatch(await prepare(server, 2), /data\/space/);
    await isUntouched();
    await server.control("start");
    await server.query("drop tablespace space");
    await server.control("stop");
  });
  await t.step("a file that is mounted into the volume is refused", async () => {
    assertMatch(await prepare(server, 2, "mount --bind pg/data/more.conf pg/data/more.conf"), /more\.conf/);
    await isUntouched();
  });
  await t.step("an argument that the node would refuse is refused before the move", async () => {
    assertMatch(await prepare(server, 2, "", "-c config_file=/etc/postgresql.conf"), /config_file/);
    await isUntouched();
  });
  await t.step("unlogged tables are not emptied unasked", async () => {
    await server.control("start");
    await server.query("create unlogged table cache as select 1");
    await server.control("stop");
    assertMatch(await prepare(server, 2), /PGRAFT_EMPTY_UNLOGGED/);
    await isUntouched();
  });
  await t.step("its parameters and maps become the cluster's, also after a restart", async () => {
    const written = await prepare(server, 0, "export PGRAFT_EMPTY_UNLOGGED=true");
    const lines = [
      /^wal_level = logical$/m,
      /^max_connections = 300$/m,
      /^wal_keep_size = 2048$/m,
      /map staff nobody app/,
    ];
    assertEquals(lines.filter((line) => !line.test(written)), []);
    await server.run("mkdir pg/data/pgraft/raft; echo 'max_connections = 100' >>pg/data/pgdata/postgresql.conf");
    assertMatch(await prepare(server, 0), /^max_connections = 300$/m);
  });
});
