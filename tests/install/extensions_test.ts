/**
 * Tests an image that docs/operate/extensions.md extends with pgvector and a second PostgreSQL version. `docBlock()`
 * returns a named code block of that page, with the given texts replaced.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { dirname } from "node:path";
import { present } from "../../base/mod.ts";
import { stagingFolder } from "../../deploy/packaging/tools.ts";
import { provideEmbedded } from "../../pg/embedded/mod.ts";
import {
  buildTestImage,
  containerTest,
  createEngineObject,
  podman,
  queryWhenOpen,
  startContainer,
  TEST_IMAGE,
  type TestContainer,
  untilContainersServe,
} from "../kits/containers/mod.ts";
import { docBlock } from "../kits/docs/mod.ts";
import { connectPostgres, type WireAddress } from "../kits/postgres/mod.ts";
import { runTool } from "../kits/programs.ts";

const IMAGE = `${TEST_IMAGE}-pgvector`;
const SECRET = "only-for-this-test-0123456789abcdef";
const NAMES = ["pg1", "pg2", "pg3"];
const HOME = "/var/lib/postgresql";
const ROUTER_PORT = 7432;

containerTest("an image with additional packages", [], async (t) => {
  // Builds the image with the package postgresql-17-pgvector.
  await buildTestImage("docs/operate/extensions.md#image", IMAGE);

  await t.step("has PgBouncer", async () => {
    assertMatch(await podman("run", "--rm", "--network=none", IMAGE, "pgbouncer", "--version"), /^PgBouncer/);
  });
  await t.step("in a cluster", runClusterSteps);
  await t.step("with PostgreSQL 17 and 18", runVersionSteps);
});

/** The second step needs the extension that the first adds. */
async function runClusterSteps(t: Deno.TestContext): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const { primary, standby } = await startCluster(stack);

  await t.step("pgvector can be added from a standby's container", async () => {
    // Runs `pgraft ctl database extension add vector`.
    const addExtension = docBlock("docs/operate/extensions.md#vector", {
      "docker compose exec pg1": `podman exec ${standby.name}`,
    });

    const output = await runTool(["sh", "-ec", addExtension]);

    assertMatch(output, /The extension vector is ready in the database postgres/);
  });

  await t.step("a pgvector index finds a row that was updated after a failover", async () => {
    const router = await routerOf(standby);
    // The row n has the vector [n,0], and the index is named `nearest`.
    await createIndexedItems(router);

    await podman("kill", primary.name);
    await queryWhenOpen(router, "update items set embedding = '[41.9,0]' where id = 7");

    // An outdated index would find the row 42.
    const nearest = "select id from items order by embedding <-> '[41.9,0]' limit 1";
    using connection = await connectPostgres({ address: router });
    await connection.query("set enable_seqscan = off");
    assertMatch((await connection.query(`explain ${nearest}`)).rows.join(), /Index Scan using nearest/);
    assertEquals((await connection.query(nearest)).rows, [["7"]]);
  });
}

async function runVersionSteps(t: Deno.TestContext): Promise<void> {
  // Debian has only version 17, so npm's build of 18 is mounted where its package would be.
  await using folder = await stagingFolder();
  const { binDir } = await provideEmbedded({ major: 18, directory: folder.path, onProgress: () => {} });
  const bothVersions = [`--volume=${dirname(binDir)}:/usr/lib/postgresql/18:ro`, "--env=PG_NEXT_MAJOR=18"];

  await t.step("a volume runs the older version by default", async () => {
    await using volume = await createEngineObject("volume");

    const atFirstStart = await majorOn(volume.name, bothVersions);
    const atSecondStart = await majorOn(volume.name, bothVersions);

    assertEquals(atFirstStart, 17);
    assertEquals(atSecondStart, 17);
  });

  await t.step("a volume that was created with the newer version keeps it without being told", async () => {
    await using volume = await createEngineObject("volume");

    const atFirstStart = await majorOn(volume.name, [...bothVersions, "--env=PGRAFT_POSTGRESQL_VERSION=18"]);
    const atSecondStart = await majorOn(volume.name, bothVersions);

    assertEquals(atFirstStart, 18);
    assertEquals(atSecondStart, 18);
  });
}

/** Every node has a router, which forwards to the primary. */
async function routerOf(node: TestContainer): Promise<WireAddress> {
  return { host: await node.address(), port: ROUTER_PORT, password: SECRET };
}

/** Starts three nodes, which `stack` removes. */
async function startCluster(stack: AsyncDisposableStack): Promise<{ primary: TestContainer; standby: TestContainer }> {
  const network = stack.use(await createEngineObject("network"));
  const nodes: TestContainer[] = [];
  for (const name of NAMES) {
    const volume = stack.use(await createEngineObject("volume"));
    const node = await startContainer(
      ...[`--network=${network.name}`, `--hostname=${name}`, `--network-alias=${name}`],
      `--volume=${volume.name}:${HOME}`,
      ...[`--env=POSTGRES_PASSWORD=${SECRET}`, `--env=PGRAFT_SECRET=${SECRET}`, `--env=PGRAFT_NODES=${NAMES}`],
      ...["--read-only", "--tmpfs=/tmp", "--tmpfs=/run/postgresql"],
      IMAGE,
    );
    nodes.push(stack.use(node));
  }
  const primary = await untilContainersServe(nodes);
  return { primary, standby: present(nodes.find((node) => node !== primary), "a standby") };
}

/** Creates the table `items` with the vectors [1,0] to [100,0], and the index `nearest` on them. */
async function createIndexedItems(router: WireAddress): Promise<void> {
  await queryWhenOpen(
    router,
    "create table if not exists items as select id, array[id, 0]::vector(2) as embedding from generate_series(1, 100) id",
  );
  await queryWhenOpen(router, "create index if not exists nearest on items using hnsw (embedding vector_l2_ops)");
}

/** Starts and stops a container on the volume, and returns the major version of PostgreSQL that it ran. */
async function majorOn(volume: string, flags: readonly string[]): Promise<number> {
  const login = `--env=POSTGRES_PASSWORD=${SECRET}`;
  await using node = await startContainer(`--volume=${volume}:${HOME}`, login, ...flags, IMAGE);
  await untilContainersServe([node]);
  const [major] = await queryWhenOpen(
    await routerOf(node),
    "select current_setting('server_version_num')::int / 10000",
  );
  await podman("stop", "--time=60", node.name);
  return Number(major);
}
