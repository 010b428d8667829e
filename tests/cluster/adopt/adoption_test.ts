/**
 * Tests `cluster.adopt`, with which a new cluster bootstraps from an existing data directory. The steps of a test share
 * its cluster, and run in order. `cluster.settled()` waits for a primary from which all standbys stream.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { runAsNodeUser, until } from "../../kits/nodes/mod.ts";
import { listing, ownerOf } from "../../kits/postgres/fault_kit.ts";
import { connectPostgres, type PgCluster, type PgClusterOptions, type PgNode } from "../../kits/postgres/mod.ts";
import { findProgram } from "../../kits/programs.ts";
import { testSteps } from "../ordered_steps.ts";

/** Three nodes, unless a test gives a `size`. The steps begin without waiting for a primary. */
const ADOPTING_CLUSTER: PgClusterOptions = {
  // With a hand-written list of members, all start together and must find the one that has data. With pgraft init, the
  // first node would bootstrap alone.
  isHandWritten: true,
  settle: false,
  flags: { "cluster-adopt": "true", "postgresql-superuser": "boss" },
};

testSteps("a new cluster in which node 2 has a database", {
  ...ADOPTING_CLUSTER,
  // Without TLS, PostgreSQL warns about this rule. That must not block a failover.
  hba: ["hostssl all all 10.0.0.0/8 reject"],
  // It is on timeline 2, and has one row and the settings work_mem = 7MB and synchronous_commit = off.
  prepare: (root) => createExistingDatabase(join(root, "node2.pg")),
}, async (cluster, step) => {
  const adopter = cluster.node(2);

  await step("makes node 2 the primary, even if it is killed during the adoption", async () => {
    await until(() => /code=adoption_started/.test(adopter.agent.output()) || null, { what: "the adoption begins" });

    await adopter.kill();
    adopter.restart();

    const { primary } = await cluster.settled();
    assertEquals(primary.id, adopter.id);
  });

  await step("has the data and the settings on every node", async () => {
    for (const node of cluster.nodes) await assertHasRowAndSetting(node);
  });

  await step("continues on the timeline after the database's own", async () => {
    const { primary } = await cluster.view();

    assertEquals(primary?.timeline, 3);
  });

  await step("records the adoption in its history", async () => {
    const [bootstrap] = await cluster.history();

    assertMatch(bootstrap?.selection_reason ?? "", /existing database was adopted/);
  });

  await step("keeps a copy of the original postgresql.conf", async () => {
    const original = await Deno.readTextFile(`${adopter.dataDir}/postgresql.conf.before-pgraft`);

    assertMatch(original, /synchronous_commit = off/);
  });

  await step("keeps the data and the settings in its first failover", async () => {
    // An epoch is one primary's term of office. untilWritable() waits for the primary of a later one.
    const firstEpoch = 1;

    await adopter.kill();
    const { primary } = await cluster.untilWritable(firstEpoch);

    await assertHasRowAndSetting(primary);
  });

  await step("takes node 2 back as a standby", async () => {
    adopter.restart();

    await cluster.settled();
  });
});

function listDataDirectories(cluster: PgCluster): Promise<string[][]> {
  return Promise.all(cluster.nodes.map(({ dataDir }) => listing(dataDir)));
}

testSteps("a new cluster in which two nodes have a database", {
  ...ADOPTING_CLUSTER,
  size: 2,
  prepare: async (root) => {
    await createExistingDatabase(join(root, "node1.pg"));
    await createExistingDatabase(join(root, "node2.pg"));
  },
}, async (cluster, step) => {
  const filesBefore = await listDataDirectories(cluster);

  await step("explains why it adopts neither", async () => {
    const advice = /node1, node2 each have a database.*move the other data directories away/;

    await until(async () => {
      const { explanations } = await cluster.explain();
      return explanations.some(({ text }) => advice.test(text)) || null;
    }, { what: "explain says why nothing is bootstrapped" });
  });

  await step("modifies neither", async () => {
    assertEquals(await listDataDirectories(cluster), filesBefore);
  });

  await step("adopts one once the other is moved away", async () => {
    const { dataDir } = cluster.node(2);

    await Deno.rename(dataDir, `${dataDir}.away`);

    const { primary } = await cluster.settled();
    assertEquals(primary.id, 1);
  });
});

async function createRow(socket: string, tablespaceDir: string): Promise<void> {
  using boss = await connectPostgres({ address: { socket }, user: "boss" });
  await boss.query(`create tablespace space location '${tablespaceDir}'`);
  await boss.query("create table kept (id int) tablespace space; insert into kept values (7)");
}

/**
 * Creates a cleanly stopped database without pgraft. It has the superuser "boss", timeline 2, two settings of its own,
 * and one row in a tablespace.
 */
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
  // It listens only on a socket in its own directory, so any port will do.
  const options = `-c listen_addresses= -k ${dataDir} -p 1`;
  const log = join(dataDir, "by_hand.log");
  await runAsNodeUser(findProgram("pg_ctl"), "-D", dataDir, "-w", "-o", options, "-l", log, "start");
  await runAsNodeUser(findProgram("pg_ctl"), "-D", dataDir, "-w", "promote");

  await createRow(join(dataDir, ".s.PGSQL.1"), space);
  await runAsNodeUser(findProgram("pg_ctl"), "-D", dataDir, "-m", "fast", "-w", "stop");
}

/**
 * Checks the row and `work_mem` of {@linkcode createExistingDatabase}. Retries the login, because a server accepts it a
 * moment after it is reported.
 */
async function assertHasRowAndSetting({ id, port }: PgNode): Promise<void> {
  const [row] = await until(async () => {
    using boss = await connectPostgres({ address: { host: "127.0.0.1", port }, user: "boss" });
    const { rows } = await boss.query(
      "select (select string_agg(id::text, ',') from kept), current_setting('work_mem')",
    );
    return rows;
  }, { what: `node ${id} accepts its superuser` });

  const [keptIds, workMem] = row ?? [];
  assertEquals(keptIds, "7");
  assertEquals(workMem, "7MB");
}
