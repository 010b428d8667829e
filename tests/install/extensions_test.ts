/**
 * Tests an image that docs/operate/extensions.md extends with pgvector and a second PostgreSQL version.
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
/** Finds the row with id 7 after the update that follows the failover. */
const NEAREST = "select id from items order by embedding <-> '[41.9,0]' limit 1";

async function routerOf(node: TestContainer): Promise<WireAddress> {
  return { host: await node.address(), port: 7432, password: SECRET };
}

async function survivesFailover(): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const network = stack.use(await createEngineObject("network"));
  const nodes: TestContainer[] = [];
  for (const name of NAMES) {
    const volume = stack.use(await createEngineObject("volume"));
    const flags = [
      ...[
        `--network=${network.name}`,
        `--hostname=${name}`,
        `--network-alias=${name}`,
        `--volume=${volume.name}:${HOME}`,
      ],
      ...[`--env=POSTGRES_PASSWORD=${SECRET}`, `--env=PGRAFT_SECRET=${SECRET}`, `--env=PGRAFT_NODES=${NAMES}`],
    ];
    nodes.push(
      stack.use(await startContainer(...flags, "--read-only", "--tmpfs=/tmp", "--tmpfs=/run/postgresql", IMAGE)),
    );
  }
  const primary = await untilContainersServe(nodes);
  const standby = present(nodes.find((node) => node !== primary), "a standby");

  const addExtension = docBlock("docs/operate/extensions.md#vector", {
    "docker compose exec pg1": `podman exec ${standby.name}`,
  });
  assertMatch(await runTool(["sh", "-ec", addExtension]), /The extension vector is ready in the database postgres/);

  const router = await routerOf(standby);
  await queryWhenOpen(
    router,
    "create table if not exists items as select id, array[id, 0]::vector(2) as embedding from generate_series(1, 100) id",
  );
  await queryWhenOpen(router, "create index if not exists nearest on items using hnsw (embedding vector_l2_ops)");

  await podman("kill", primary.name);

  await queryWhenOpen(router, "update items set embedding = '[41.9,0]' where id = 7");
  using connection = await connectPostgres({ address: router });
  await connection.query("set enable_seqscan = off");
  assertMatch((await connection.query(`explain ${NEAREST}`)).rows.join(), /Index Scan using nearest/);
  assertEquals((await connection.query(NEAREST)).rows, [["7"]]);
}

/** npm's build stands in for the second version, which Debian lacks. */
async function keepsVersion(): Promise<void> {
  await using folder = await stagingFolder();
  const { binDir } = await provideEmbedded({ major: 18, directory: folder.path, onProgress: () => {} });
  const twoVersions = [`--volume=${dirname(binDir)}:/usr/lib/postgresql/18:ro`, "--env=PG_NEXT_MAJOR=18"];

  /** Starts and stops a container on the volume, and returns the major version that it ran. */
  const majorOn = async (volume: string, ...flags: readonly string[]): Promise<string | undefined> => {
    const login = `--env=POSTGRES_PASSWORD=${SECRET}`;
    await using node = await startContainer(`--volume=${volume}:${HOME}`, login, ...twoVersions, ...flags, IMAGE);
    await untilContainersServe([node]);
    const [version] = await queryWhenOpen(await routerOf(node), "show server_version_num");
    await podman("stop", "--time=60", node.name);
    return version?.slice(0, 2);
  };

  // A new volume gets the default version, and keeps it.
  await using older = await createEngineObject("volume");
  assertEquals([await majorOn(older.name), await majorOn(older.name)], ["17", "17"]);

  // A volume that was created with the newer version keeps it without the variable.
  await using newer = await createEngineObject("volume");
  const createdWith = await majorOn(newer.name, "--env=PGRAFT_POSTGRESQL_VERSION=18");
  const restartedWith = await majorOn(newer.name);
  assertEquals([createdWith, restartedWith], ["18", "18"]);
}

containerTest("an image with additional packages", [], async (t) => {
  await buildTestImage("docs/operate/extensions.md#image", IMAGE);

  await t.step("has PgBouncer", async () => {
    assertMatch(await podman("run", "--rm", "--network=none", IMAGE, "pgbouncer", "--version"), /^PgBouncer/);
  });
  await t.step("keeps pgvector's index through a failover", survivesFailover);
  await t.step("with two PostgreSQL versions, defaults to the older and runs a volume of either", keepsVersion);
});
