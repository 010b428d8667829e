/**
 * Tests `cluster.adopt`, with which a new cluster bootstraps from an existing data directory.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import { listing, ownerOf } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgNode, withPgCluster } from "../../kits/postgres/mod.ts";
import { findProgram } from "../../kits/programs.ts";

/** Creates a cleanly stopped database without pgraft: superuser "boss", timeline 2, and one row in a tablespace. */
async function createExistingDatabase(dataDir: string): Promise<void> {
  const owner = ownerOf("postgres");
  const space = `${dataDir}.space`;
  for (const directory of [dataDir, space]) {
    await Deno.mkdir(directory, { mode: 0o700 });
    if (owner) await Deno.chown(directory, owner.uid, owner.gid);
  }

  await runAsNodeUser(findProgram("initdb"), "-D", dataDir, "-U", "boss", "-A", "trust", "-N");
  await Deno.writeTextFile(join(dataDir, "postgresql.conf"), "work_mem = 7MB\nsynchronous_commit = off\n", {
    append: true,
  });
  // Starting as a standby and promoting moves it to timeline 2.
  await Deno.writeTextFile(join(dataDir, "standby.signal"), "");
  const options = `-c listen_addresses= -k ${dataDir} -p 1`;
  const log = join(dataDir, "by_hand.log");
  await runAsNodeUser(findProgram("pg_ctl"), "-D", dataDir, "-w", "-o", options, "-l", log, "start");
  await runAsNodeUser(findProgram("pg_ctl"), "-D", dataDir, "-w", "promote");

  {
    using boss = await connectPostgres({ address: { socket: join(dataDir, ".s.PGSQL.1") }, user: "boss" });
    await boss.query(`create tablespace space location '${space}'`);
    await boss.query("create table kept (id int) tablespace space; insert into kept values (7)");
  }
  await runAsNodeUser(findProgram("pg_ctl"), "-D", dataDir, "-m", "fast", "-w", "stop");
}

/** Returns the row and `work_mem`. Retries, because a server accepts connections a moment after it is reported. */
async function readRowAndWorkMem({ id, port }: PgNode): Promise<unknown> {
  return await until(async () => {
    using boss = await connectPostgres({ address: { host: "127.0.0.1", port }, user: "boss" });
    const { rows } = await boss.query(
      "select (select string_agg(id::text, ',') from kept), current_setting('work_mem')",
    );
    return rows;
  }, { what: `node ${id} accepts its superuser` });
}

Deno.test("an existing database becomes the first primary, even if its node is killed during the adoption", () =>
  withPgCluster({
    // The members start together and must find the one that has data; with pgraft init the first node bootstraps alone.
    isHandWritten: true,
    // Without TLS, PostgreSQL warns about this rule. That must not block a failover.
    hba: ["hostssl all all 10.0.0.0/8 reject"],
    settle: false,
    flags: { "cluster-adopt": "true", "postgresql-superuser": "boss" },
    prepare: (root) => createExistingDatabase(join(root, "node2.pg")),
  }, async (cluster) => {
    const adopter = cluster.node(2);
    await until(() => /code=adoption_started/.test(adopter.agent.output()) || null, { what: "the adoption begins" });
    await adopter.kill();
    adopter.restart();

    const { primary } = await cluster.settled();
    assertEquals(primary.id, 2);
    for (const node of cluster.nodes) {
      assertEquals(await readRowAndWorkMem(node), [["7", "7MB"]]);
    }

    const view = await cluster.view();
    assertEquals(view.primary?.timeline, 3);
    const [bootstrap] = await cluster.history();
    assertMatch(bootstrap?.selection_reason ?? "", /existing database was adopted/);
    assertMatch(
      await Deno.readTextFile(`${adopter.dataDir}/postgresql.conf.before-pgraft`),
      /synchronous_commit = off/,
    );

    // The data and the settings survive a failover from the first epoch.
    await adopter.kill();
    const { primary: next } = await cluster.untilWritable(1);
    assertEquals(await readRowAndWorkMem(next), [["7", "7MB"]]);
    adopter.restart();
    await cluster.settled();
  }));

Deno.test("if two nodes have a database, neither is adopted or modified until one is moved away", () =>
  withPgCluster({
    // Only a hand-written list of members lets two databases meet before the bootstrap.
    isHandWritten: true,
    settle: false,
    size: 2,
    flags: { "cluster-adopt": "true", "postgresql-superuser": "boss" },
    prepare: async (root) => {
      await createExistingDatabase(join(root, "node1.pg"));
      await createExistingDatabase(join(root, "node2.pg"));
    },
  }, async (cluster) => {
    const [first, second] = cluster.nodes;
    assert(first && second);
    const listData = (): Promise<string[][]> => Promise.all(cluster.nodes.map(({ dataDir }) => listing(dataDir)));
    const before = await listData();

    await until(async () => {
      const { explanations: findings } = await cluster.explain();
      return findings.some(({ text }) =>
        /node1, node2 each have a database.*move the other data directories away/.test(text)
      ) || null;
    }, { what: "explain says why nothing is bootstrapped" });
    assertEquals(await listData(), before);

    await Deno.rename(second.dataDir, `${second.dataDir}.away`);
    const { primary } = await cluster.settled();
    assertEquals(primary.id, 1);
  }));
