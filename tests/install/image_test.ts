/**
 * Tests that the image is a drop-in replacement for the official `postgres` image. Each group of steps has its own
 * volume or container, which its steps share in order.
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
import { artifactCheck } from "./package_steps.ts";

const HOME = "/var/lib/postgresql";
const LOGIN = ["--env=POSTGRES_USER=shop", "--env=POSTGRES_PASSWORD=s3cret"];
const POSTGRES_PORT = 5432;
/** The node's router, which forwards to the primary. */
const ROUTER_PORT = 7432;
/** The image's user `postgres`. */
const POSTGRES_UID = "999";
/** The exit code for an invalid setup. */
const USAGE_ERROR = 2;

/** Creates a database as the official image does: by initdb in PGDATA, with its locale and its pg_hba rule. */
const OFFICIAL_DATABASE = `
initdb --no-sync --username=shop --pwfile=<(echo s3cret)
echo 'host all banned all reject' >> $PGDATA/pg_hba.conf
echo 'host all all all scram-sha-256' >> $PGDATA/pg_hba.conf
pg_ctl start
createdb -U shop shop
psql -U shop -c "create role banned login password 's3cret'; create table t as select 'kept' as word"
pg_ctl stop`;

/** Where a volume of the official image is mounted, and where its data directory is before and after the takeover. */
interface Layout {
  readonly mountPoint: string;
  readonly officialDataDir: string;
  readonly pgraftDataDir: string;
}

/** The data directory is the volume's root. pgraft moves it, to make room for its own files. */
const LAYOUT_UNTIL_17: Layout = {
  mountPoint: `${HOME}/data`,
  officialDataDir: `${HOME}/data`,
  pgraftDataDir: `${HOME}/data/pgdata`,
};
const LAYOUT_FROM_18: Layout = {
  mountPoint: HOME,
  officialDataDir: `${HOME}/17/docker`,
  pgraftDataDir: `${HOME}/17/docker`,
};

/** Runs a plain server that allows replication, and creates /tmp/ready once it has the table `t`. */
const PLAIN_SERVER = `initdb --no-sync --auth=scram-sha-256 --pwfile=<(echo s3cret)
  printf 'host %s all all scram-sha-256\\n' all replication > $PGDATA/pg_hba.conf
  pg_ctl -o '-c listen_addresses=* -c max_slot_wal_keep_size=1GB' start
  psql -h localhost -c "create table t as select 'kept' as word"; touch /tmp/ready; exec sleep infinity`;

containerTest("the image replaces the official one", [], async (t) => {
  await buildTestImage();

  await t.step("initializes a new volume", runInitializationSteps);
  await t.step(
    "takes over a volume with the layout of version 17 and earlier",
    (t) => runTakeoverSteps(t, LAYOUT_UNTIL_17),
  );
  await t.step(
    "takes over a volume with the layout of version 18 and later",
    (t) => runTakeoverSteps(t, LAYOUT_FROM_18),
  );
  await t.step("adopts a server in another container", adoptsServerInAnotherContainer);
  await t.step("refuses an invalid setup", runRefusalSteps);
  await t.step("passes the release check of a failover, a backup and a restore", async () => {
    await using container = await startContainer(TEST_IMAGE, "sleep", "infinity");

    await container.exec(...artifactCheck("pgraft"));
  });
});

async function runInitializationSteps(t: Deno.TestContext): Promise<void> {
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

  const query = (sql: string): Promise<string> => psqlFromOutside(node, "user=shop", sql);
  const untilLogged = (pattern: RegExp): Promise<unknown> =>
    untilInContainers([node], `the log matches ${pattern}`, async () => pattern.exec(await node.logs()));

  await t.step("a failing script leaves no data directory", async () => {
    // The last script, 5.sql, selects from the missing table `nowhere`.
    await untilLogged(/5\.sql:1: ERROR: .*nowhere/);

    await node.exec("test", "!", "-e", `${HOME}/data/pgdata`);
  });

  await t.step("the log warns that the default /dev/shm is small", async () => {
    assertMatch(await node.logs(), /\/dev\/shm has 64 MB.*\n +shm_size/);
  });

  await t.step("without the failing script, the next attempt runs all others", async () => {
    await Deno.remove(join(scripts, "5.sql"));
    await untilContainersServe([node]);

    // 1.sql and 2.sql.gz each add a word. 3.sh exports the password, which 4.sh adds.
    assertEquals(await query("select array(table t)"), "{sql,gz,s3cret}");
  });

  await t.step("POSTGRES_INITDB_ARGS overrides a part of the official locale", async () => {
    const locale = await query("select datcollate, datctype from pg_database where datname = current_database()");

    // The arguments set only the collation, so the character type is the official image's.
    assertEquals(locale, "C|en_US.utf8");
  });

  await t.step("a setting in the container's command applies", async () => {
    assertEquals(await query("show max_connections"), "177");
  });

  await t.step("the automatic tuning takes that setting into account", async () => {
    // work_mem is at most a sixteenth of /dev/shm, which has 64 MB.
    assertMatch(
      await node.logs(),
      /code=tuning_started .* of memory[^]*=work_mem value=4MB reason="1\/8 of memory across 177 connections/,
    );
  });

  await t.step("pg_stat_statements gets installed", async () => {
    const readView = () => psqlFromOutside(node, "user=shop dbname=postgres", "select from pg_stat_statements");

    await untilInContainers([node], "the view can be read", () => readView().then(() => true, () => null));
  });

  await t.step("PostgreSQL's error for a wrong password reaches the container's log", async () => {
    await assertRejects(
      () => psqlFromOutside(node, "user=shop password=wrong", "select"),
      Error,
      "authentication failed",
    );

    await untilLogged(/FATAL: +password/);
  });

  await t.step("the files belong to postgres, although the container has started as root", async () => {
    assertEquals(await node.exec("stat", "--format=%u", `${HOME}/data/pgraft`), POSTGRES_UID);
  });
}

async function runTakeoverSteps(t: Deno.TestContext, layout: Layout): Promise<void> {
  await using volume = await createEngineObject("volume");
  const mount = `--volume=${volume.name}:${layout.mountPoint}`;
  await inVolume([mount, `--env=PGDATA=${layout.officialDataDir}`], OFFICIAL_DATABASE);

  await t.step("the first container, reached directly", (t) => runContainerSteps(t, mount, POSTGRES_PORT));
  await t.step(
    "a later container with another host name, reached through its router",
    (t) => runContainerSteps(t, mount, ROUTER_PORT),
  );

  await t.step("plain PostgreSQL accepts writes again once the original files are restored", async () => {
    const restoreFiles = `cd ${layout.pgraftDataDir}
      for f in *.before-pgraft; do mv $f \${f%.before-pgraft}; done; rm -f standby.signal`;
    const startAndInsert = "pg_ctl -s -D . -l /tmp/log start; psql -U shop -Atc 'insert into t table t'";

    const output = await inVolume([mount], `${restoreFiles}\n${startAndInsert}`);

    assertEquals(output, "INSERT 0 1");
  });
}

/** Starts a new container on a volume with the official database, checks it through this port, and stops it. */
async function runContainerSteps(t: Deno.TestContext, mount: string, port: number): Promise<void> {
  await using node = await startContainer(mount, ...LOGIN, TEST_IMAGE);
  await untilContainersServe([node]);

  await t.step("has the rows", async () => {
    // `OFFICIAL_DATABASE` has created this row, and a pg_hba rule that rejects the user `banned`.
    assertEquals(await psqlFromOutside(node, `port=${port} user=shop`, "table t"), "kept");
  });

  await t.step("applies the pg_hba rules", async () => {
    await assertRejects(() => psqlFromOutside(node, `port=${port} user=banned dbname=shop`, "select"), Error, "reject");
  });

  await t.step("stops cleanly", async () => {
    await podman("stop", "--time=60", node.name);

    assertEquals(await podman("inspect", "--format={{.State.ExitCode}}", node.name), "0");
  });
}

async function adoptsServerInAnotherContainer(): Promise<void> {
  await using network = await createEngineObject("network");
  await using volume = await createEngineObject("volume");
  const shared = [`--network=${network.name}`, "--env=PGPASSWORD=s3cret"];
  const nodeFlags = [...shared, "--hostname=pg1", "--network-alias=pg1", `--volume=${volume.name}:${HOME}`];
  await using source = await startContainer(
    ...shared,
    "--env=PGDATA=/tmp/data",
    TEST_IMAGE,
    "bash",
    "-ec",
    PLAIN_SERVER,
  );
  await untilInContainers([source], "the source runs", () => source.exec("ls", "/tmp/ready").catch(() => null));

  await adoptFrom(source, nodeFlags);

  await using node = await startContainer(...nodeFlags, `--env=PGRAFT_CONFIG=${HOME}/node/pgraft.conf`, TEST_IMAGE);
  await untilContainersServe([node]);
  assertEquals(await node.exec("psql", "-h", "pg1", "-Atc", "insert into t table t returning *", "-q"), "kept");
}

/** Where a pattern has a second line, that is the line for compose.yaml that the error suggests. */
async function runRefusalSteps(t: Deno.TestContext): Promise<void> {
  await using volume = await createEngineObject("volume");
  const mount = `--volume=${volume.name}:${HOME}/data`;
  const valid = [mount, ...LOGIN];
  const inDataDir = (script: string): Promise<string> => inVolume([mount], `cd ${HOME}/data; ${script}`);

  await t.step("no volume", () => assertRefused(LOGIN, /is not on a volume.*\n +volumes: /));
  await t.step("no password", () => assertRefused([mount], /password is required.*\n +POSTGRES_PASSWORD: /));

  await t.step("two sources for the password", async () => {
    await assertRefused([...valid, "--env=POSTGRES_PASSWORD_FILE=/x"], /Both POSTGRES_PASSWORD and/);
  });

  await t.step("several nodes without a shared secret", async () => {
    await assertRefused([...valid, "--env=PGRAFT_NODES=pg1,pg2"], /shared secret.*\n +PGRAFT_SECRET: /);
  });

  await t.step("a read-only file system without a tmpfs", async () => {
    await assertRefused([...valid, "--read-only", "--read-only-tmpfs=false"], /\n +tmpfs: /);
  });

  await t.step("those refusals leave the volume empty", async () => {
    assertEquals(await inDataDir("ls"), "");
  });

  await t.step("data of another major version", async () => {
    await inDataDir("echo 16 > PG_VERSION; chmod 700 .");

    await assertRefused(valid, /PostgreSQL 16, but this image provides PostgreSQL 17.*\n +image: pgraft:16/);
  });

  await t.step("a user who does not own that data", async () => {
    await assertRefused([...valid, "--user=4711"], /cannot write.*\n +user: "999:999"/);
  });

  await t.step("data that may be in use, which is left as it is", async () => {
    await inDataDir("echo 17 > PG_VERSION; touch postmaster.pid");

    await assertRefused(valid, /is still running or was not shut down cleanly/);

    assertEquals(await inDataDir("ls"), "PG_VERSION\npostmaster.pid");
  });

  await t.step("data with a TLS configuration of its own", async () => {
    await inDataDir("rm postmaster.pid; echo 'ssl = on' > postgresql.conf");

    await assertRefused(valid, /enables ssl.*\n +PGRAFT_POSTGRESQL_AUTO_TLS: "true"/);
  });
}

/** Runs psql in another container, as an application would. */
async function psqlFromOutside(server: TestContainer, login: string, sql: string): Promise<string> {
  const target = `host=${await server.address()} password=s3cret ${login}`;
  return await podman("run", "--rm", TEST_IMAGE, "psql", target, "-Atc", sql);
}

/** Runs a shell script in a temporary container of the image. */
function inVolume(flags: readonly string[], script: string): Promise<string> {
  return podman("run", "--rm", "--network=none", ...flags, TEST_IMAGE, "bash", "-ec", script);
}

/** Writes initialization scripts of each supported kind, which add the words sql, gz and s3cret. The last one fails. */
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
  // A script that is not executable is sourced, so the next one sees its variable.
  await write("3.sh", "export WORD=$POSTGRES_PASSWORD");
  await write("4.sh", `#!/bin/sh\npsql -U app -d "$POSTGRES_DB" -c "insert into t values ('$WORD')"`, 0o755);
  await write("5.sql", "select * from nowhere");
}

/** Asserts that a container with these flags exits with a usage error that matches `message`. */
async function assertRefused(flags: readonly string[], message: RegExp): Promise<void> {
  const run = ["podman", "run", "--rm", "--network=none", "--timeout=60"];
  const { code, stderr } = await tryTool([...run, ...flags, TEST_IMAGE]);
  assertMatch(stderr, message);
  assertEquals(code, USAGE_ERROR);
}

/** Runs `pgraft adopt` in a temporary container: it replicates the source, and takes over once that has stopped. */
async function adoptFrom(source: TestContainer, nodeFlags: readonly string[]): Promise<void> {
  await using shell = await startContainer(...nodeFlags, TEST_IMAGE, "sleep", "infinity");
  const adopt = ["pgraft", "adopt", "--dir", `${HOME}/node`];
  await shell.exec(...adopt, "--address", "pg1", "--from", `postgresql://postgres@${source.name}`, "--yes");

  await source.exec("pg_ctl", "stop");
  const [, checkpointLsn = ""] = /Latest checkpoint location: +(\S+)/.exec(await source.exec("pg_controldata")) ?? [];
  await shell.exec(...adopt, "--cut-over", "--at", checkpointLsn);
  await podman("stop", shell.name);
}
