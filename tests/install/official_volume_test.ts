/**
 * Tests `pgraft prepare-container`, the image's first step, on a data directory like those of the official image. It
 * moves the data into the volume's subdirectory `pgdata`, creates `pgraft` beside it, and generates a configuration.
 *
 * The command runs without a container, in a mount namespace. The steps share one server, whose data directory
 * `pg/data` is the volume. They run in order, and each leaves the server stopped.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { SourceServer } from "../cluster/adopt/source_server.ts";

/** The exit code of a refusal. */
const REFUSED = 2;

/** The server listens on 127.59.16.1:25916, which no other test uses. */
const ADDRESS = { network: "127.59.16", hostByte: 1, port: 25916 };

/** Spreads settings over several files of the source server. */
const SET_UP = `printf '%s\\n' 'max_connections = 300' "include 'more.conf'" >>postgresql.conf
echo 'wal_keep_size = 2GB' >more.conf
echo "wal_level = 'logical'" >>postgresql.auto.conf
echo 'staff nobody app' >>pg_ident.conf`;

interface Invocation {
  /** Shell commands that run first, in the same mount namespace. */
  readonly before?: string;
  /** The container's arguments for postgres. */
  readonly postgresArgs?: string;
  readonly expectedCode?: number;
}

/** Runs the command as the user postgres, and returns its output followed by the generated configuration. */
function prepare(server: SourceServer, invocation: Invocation = {}): Promise<string> {
  const { before = "", postgresArgs = "", expectedCode = 0 } = invocation;
  // The bind mount makes the directory a volume. The capability lets postgres read this checkout.
  const script = `mount --bind pg/data pg/data; ${before}
export PGDATA="$ROOT/pg/data" PG_MAJOR=$(postgres -V | grep -o '[0-9]*' | head -n 1) DENO_DIR=/dev/null/deno
setpriv --reuid=postgres --regid=postgres --clear-groups --inh-caps=+dac_read_search --ambient-caps=+dac_read_search \\
  pgraft prepare-container "$ROOT/pg/run/pgraft.conf" -- ${postgresArgs}
cat pg/run/pgraft.conf`;
  return server.run('unshare --mount /bin/sh -ec "$SCRIPT"', expectedCode, { SCRIPT: script });
}

/** Asserts that the command is refused with this error, and has neither moved the data nor created its directory. */
async function assertRefused(server: SourceServer, invocation: Invocation, error: RegExp): Promise<void> {
  assertMatch(await prepare(server, { ...invocation, expectedCode: REFUSED }), error);
  await server.run("test -f pg/data/PG_VERSION -a ! -e pg/data/pgraft");
}

/** Starts the stopped server for one statement. */
async function runStatement(server: SourceServer, sql: string): Promise<void> {
  await server.control("start");
  await server.query(sql);
  await server.control("stop");
}

Deno.test("prepare-container on a volume of the official image", async (t) => {
  await using server = await SourceServer.start(ADDRESS.network, ADDRESS.hostByte, ADDRESS.port, SET_UP);

  await t.step("refuses a tablespace that would move", async () => {
    // The tablespace is inside the data directory, so it would move with it.
    await server.run("install -d -o postgres pg/data/space");
    await server.query(`create tablespace space location '${server.dataDir}/space'`);
    await server.control("stop");

    await assertRefused(server, {}, /data\/space/);

    await runStatement(server, "drop tablespace space");
  });

  await t.step("refuses a file that is mounted into the volume", async () => {
    await assertRefused(server, { before: "mount --bind pg/data/more.conf pg/data/more.conf" }, /more\.conf/);
  });

  await t.step("refuses an invalid server argument", async () => {
    await assertRefused(server, { postgresArgs: "-c config_file=/etc/postgresql.conf" }, /config_file/);
  });

  await t.step("refuses to empty unlogged tables without consent", async () => {
    await runStatement(server, "create unlogged table cache as select 1");

    await assertRefused(server, {}, /PGRAFT_EMPTY_UNLOGGED/);
  });

  await t.step("with that consent, imports the settings from all of the server's files", async () => {
    const config = await prepare(server, { before: "export PGRAFT_EMPTY_UNLOGGED=true" });

    // `SET_UP` has put these into postgresql.conf, its include more.conf, postgresql.auto.conf and pg_ident.conf.
    assertMatch(config, /^max_connections = 300$/m);
    // PostgreSQL reports the 2GB in megabytes.
    assertMatch(config, /^wal_keep_size = 2048$/m);
    assertMatch(config, /^wal_level = logical$/m);
    assertMatch(config, /map staff nobody app/);
  });

  await t.step("ignores edits of postgresql.conf once the node has a Raft log", async () => {
    await server.run("mkdir pg/data/pgraft/raft; echo 'max_connections = 100' >>pg/data/pgdata/postgresql.conf");

    const config = await prepare(server);

    // This is the value that the previous step has imported.
    assertMatch(config, /^max_connections = 300$/m);
  });
});
