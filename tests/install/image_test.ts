/**
 * Tests that the image is a drop-in replacement for the official `postgres` image.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import {
  buildTestImage,
  containerTest,
  createEngineObject,
  podman,
  startContainer,
  TEST_IMAGE,
  type TestContainer,
  untilContainersServe,
  untilInContainers,
} from "../kits/containers/mod.ts";
import { tryTool } from "../kits/programs.ts";

const HOME = "/var/lib/postgresql";
const LOGIN = ["--env=POSTGRES_USER=shop", "--env=POSTGRES_PASSWORD=s3cret"];

/** Creates a database as the official image does: by initdb in PGDATA, with its locale and its pg_hba rule. */
const OFFICIAL_DATABASE = `
initdb --no-sync --username=shop --pwfile=<(echo s3cret)
echo 'host all banned all reject' >> $PGDATA/pg_hba.conf
echo 'host all all all scram-sha-256' >> $PGDATA/pg_hba.conf
pg_ctl start
createdb -U shop shop
psql -U shop -c "create role banned login password 's3cret'; create table t as select 'kept' as word"
pg_ctl stop`;

/** Runs psql in another container, as an application would. */
async function psqlFromOutside(server: TestContainer, login: string, sql: string): Promise<string> {
  const target = `host=${await server.address()} password=s3cret ${login}`;
  return await podman("run", "--rm", TEST_IMAGE, "psql", target, "-Atc", sql);
}

/** Runs a shell script in a temporary container of the image. */
function inVolume(flags: readonly string[], script: string): Promise<string> {
  return podman("run", "--rm", "--network=none", ...flags, TEST_IMAGE, "bash", "-ec", script);
}

/** Starts the image on a volume of the official one. The data directory may move from one path to the other. */
async function takesOver(mountPoint: string, officialDataDir: string, pgraftDataDir: string): Promise<void> {
  await using volume = await createEngineObject("volume");
  const mount = `--volume=${volume.name}:${mountPoint}`;
  await inVolume([mount, `--env=PGDATA=${officialDataDir}`], OFFICIAL_DATABASE);

  // Two containers in turn, with different host names and addresses: reach one directly, and one through its router.
  for (const port of [5432, 7432]) {
    await using node = await startContainer(mount, ...LOGIN, TEST_IMAGE);
    await untilContainersServe([node]);
    assertEquals(await psqlFromOutside(node, `port=${port} user=shop`, "table t"), "kept");
    await assertRejects(() => psqlFromOutside(node, `port=${port} user=banned dbname=shop`, "select"), Error, "reject");
    await podman("stop", "--time=60", node.name);
    assertEquals(await podman("inspect", "--format={{.State.ExitCode}}", node.name), "0");
  }

  // Plain PostgreSQL runs the data directory again once its files are restored.
  const rollBack =
    `cd ${pgraftDataDir}; for f in *.before-pgraft; do mv $f \${f%.before-pgraft}; done; rm -f standby.signal
    pg_ctl -s -D . -l /tmp/log start; psql -U shop -Atc 'insert into t table t'`;
  assertEquals(await inVolume([mount], rollBack), "INSERT 0 1");
}

/** Writes initialization scripts of each supported kind. The last one fails. */
async function writeScripts(scripts: string): Promise<void> {
  await Deno.chmod(scripts, 0o755);
  const write = (name: string, text: string, mode = 0o644): Promise<void> =>
    Deno.writeTextFile(join(scripts, name), text, { mode });
  await write("password", "s3cret\n");
  await write(
    "1.sql",
    "create role app login; create database other;\ncreate table t (word text);\ncopy t from stdin;\nsql\n\\.\n",
  );
  await Deno.writeFile(join(scripts, "2.sql.gz"), gzipSync("insert into t values ('gz'); grant all on t to app"));
  await write("3.sh", "export WORD=$POSTGRES_PASSWORD");
  await write("4.sh", `#!/bin/sh\npsql -U app -d "$POSTGRES_DB" -c "insert into t values ('$WORD')"`, 0o755);
  await write("5.sql", "select * from nowhere");
}

async function runsScripts(): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const scripts = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(scripts, { recursive: true }));
  await writeScripts(scripts);
  const volume = stack.use(await createEngineObject("volume"));
  const node = stack.use(
    await startContainer(
      `--volume=${volume.name}:${HOME}/data`,
      `--volume=${scripts}:/docker-entrypoint-initdb.d:ro`,
      "--user=0",
      "--env=POSTGRES_USER=shop",
      "--env=POSTGRES_PASSWORD_FILE=/docker-entrypoint-initdb.d/password",
      "--env=POSTGRES_INITDB_ARGS=--data-checksums -E UTF8 --lc-collate C",
      ...[TEST_IMAGE, "postgres", "-c", "max_connections=177", "-c", "wal_level=logical"],
    ),
  );

  // A failing script leaves no data directory.
  await untilInContainers([node], "the script fails", async () => /5\.sql:1: ERROR: .*nowhere/.exec(await node.logs()));
  await node.exec("test", "!", "-e", `${HOME}/data/pgdata`);
  assertMatch(await node.logs(), /\/dev\/shm has 64 MB.*\n +shm_size/);

  // Without it, the next attempt runs all scripts.
  await Deno.remove(join(scripts, "5.sql"));
  await untilContainersServe([node]);
  const settingsQuery = `select array(table t), current_setting('max_connections'), datcollate, datctype
    from pg_database where datname = current_database()`;
  assertEquals(await psqlFromOutside(node, "user=shop", settingsQuery), "{sql,gz,s3cret}|177|C|en_US.utf8");
  assertMatch(
    await node.logs(),
    /code=tuning_started .* of memory[^]*=work_mem value=4MB reason="1\/8 of memory across 177 connections/,
  );

  const statements = () => psqlFromOutside(node, "user=shop dbname=postgres", "select from pg_stat_statements");
  await untilInContainers([node], "pg_stat_statements is installed", () => statements().then(() => true, () => null));

  await assertRejects(
    () => psqlFromOutside(node, "user=shop password=wrong", "select"),
    Error,
    "authentication failed",
  );
  await untilInContainers(
    [node],
    "the container's log has PostgreSQL's",
    async () => /FATAL: +password/.exec(await node.logs()),
  );

  // It started as root, but its files belong to the postgres user.
  assertEquals(await node.exec("stat", "--format=%u", `${HOME}/data/pgraft`), "999");
}

async function refusesBadInput(): Promise<void> {
  await using volume = await createEngineObject("volume");
  const mount = `--volume=${volume.name}:${HOME}/data`;

  /** Asserts that a container with these flags exits with a usage error that matches `message`. */
  const assertRefused = async (flags: readonly string[], message: RegExp): Promise<void> => {
    const { code, stderr } = await tryTool([
      "podman",
      "run",
      "--rm",
      "--network=none",
      "--timeout=60",
      ...flags,
      TEST_IMAGE,
    ]);
    assertMatch(stderr, message);
    assertEquals(code, 2);
  };

  await assertRefused(LOGIN, /is not on a volume.*\n +volumes: /);
  await assertRefused([mount], /password is required.*\n +POSTGRES_PASSWORD: /);
  await assertRefused([mount, ...LOGIN, "--env=POSTGRES_PASSWORD_FILE=/x"], /Both POSTGRES_PASSWORD and/);
  await assertRefused([mount, ...LOGIN, "--env=PGRAFT_NODES=pg1,pg2"], /shared secret.*\n +PGRAFT_SECRET: /);
  await assertRefused([mount, ...LOGIN, "--read-only", "--read-only-tmpfs=false"], /\n +tmpfs: /);

  // The volume is still empty. Now put unusable data directories into it.
  assertEquals(await inVolume([mount], `cd ${HOME}/data; ls; echo 16 > PG_VERSION; chmod 700 .`), "");
  await assertRefused([mount, ...LOGIN], /PostgreSQL 16, but this image provides PostgreSQL 17.*\n +image: pgraft:16/);
  await assertRefused([mount, ...LOGIN, "--user=4711"], /cannot write.*\n +user: "999:999"/);

  await inVolume([mount], `cd ${HOME}/data; echo 17 > PG_VERSION; touch postmaster.pid`);
  await assertRefused([mount, ...LOGIN], /is still running or was not shut down cleanly/);
  assertEquals(await inVolume([mount], `ls ${HOME}/data`), "PG_VERSION\npostmaster.pid");

  await inVolume([mount], `cd ${HOME}/data; rm postmaster.pid; echo 'ssl = on' > postgresql.conf`);
  await assertRefused([mount, ...LOGIN], /enables ssl.*\n +PGRAFT_POSTGRESQL_AUTO_TLS: "true"/);
}

async function adoptsFromElsewhere(): Promise<void> {
  await using network = await createEngineObject("network");
  await using volume = await createEngineObject("volume");
  const source = `initdb --no-sync --auth=scram-sha-256 --pwfile=<(echo s3cret)
    printf 'host %s all all scram-sha-256\\n' all replication > $PGDATA/pg_hba.conf
    pg_ctl -o '-c listen_addresses=* -c max_slot_wal_keep_size=1GB' start
    psql -h localhost -c "create table t as select 'kept' as word"; touch /tmp/ready; exec sleep infinity`;
  const shared = [`--network=${network.name}`, "--env=PGPASSWORD=s3cret"];
  await using sourceServer = await startContainer(
    ...shared,
    "--env=PGDATA=/tmp/data",
    TEST_IMAGE,
    "bash",
    "-ec",
    source,
  );
  await untilInContainers(
    [sourceServer],
    "the source runs",
    () => sourceServer.exec("ls", "/tmp/ready").catch(() => null),
  );
  const member = [...shared, "--hostname=pg1", "--network-alias=pg1", `--volume=${volume.name}:${HOME}`];

  // Adopt from a container that only waits, and then start the node on the same volume.
  {
    await using node = await startContainer(...member, TEST_IMAGE, "sleep", "infinity");
    const adopt = ["pgraft", "adopt", "--dir", `${HOME}/node`];
    await node.exec(...adopt, "--address", "pg1", "--from", `postgresql://postgres@${sourceServer.name}`, "--yes");
    await sourceServer.exec("pg_ctl", "stop");
    const [, checkpointLsn = ""] =
      /Latest checkpoint location: +(\S+)/.exec(await sourceServer.exec("pg_controldata")) ?? [];
    await node.exec(...adopt, "--cut-over", "--at", checkpointLsn);
    await podman("stop", node.name);
  }

  await using node = await startContainer(...member, `--env=PGRAFT_CONFIG=${HOME}/node/pgraft.conf`, TEST_IMAGE);
  await untilContainersServe([node]);
  assertEquals(await node.exec("psql", "-h", "pg1", "-Atc", "insert into t table t returning *", "-q"), "kept");
}

containerTest("the image replaces the official one", [], async (t) => {
  await buildTestImage();

  await t.step("runs the initialization scripts, all or nothing", runsScripts);
  await t.step(
    "takes over a volume with the layout of version 17 and earlier, reversibly",
    () => takesOver(`${HOME}/data`, `${HOME}/data`, `${HOME}/data/pgdata`),
  );
  await t.step(
    "takes over a volume with the layout of version 18 and later, reversibly",
    () => takesOver(HOME, `${HOME}/17/docker`, `${HOME}/17/docker`),
  );
  await t.step("adopts a server in another container", adoptsFromElsewhere);
  await t.step("refuses an invalid setup, prints the Compose line that fixes it, and changes nothing", refusesBadInput);
});
