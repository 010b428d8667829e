/**
 * Tests `pgraft eject` in the container image. It turns a node's data directory into a plain PostgreSQL server, and
 * prints the `pg_ctl` command that starts it.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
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

const password = "only-for-this-test-0123456789abcdef";
/** The containers are confined as in compose.yaml. */
const CONFINEMENT = ["--read-only", "--tmpfs=/tmp", "--tmpfs=/run/postgresql", "--cap-drop=ALL"];

/** Turns the printed `pg_ctl` command into one that stays in the foreground, as a container needs. */
function foregroundCommandIn(ejectOutput: string): string[] {
  const [, binDir, dataDir = ""] = present(/(\S+)\/pg_ctl -D (\S+)/.exec(ejectOutput), "the start command");
  return [`${binDir}/postgres`, "-D", dataDir];
}

async function query(container: TestContainer, sql: string): Promise<(string | null)[]> {
  return await queryWhenOpen({ host: await container.address(), port: 5432, password }, sql);
}

containerTest("the ejected volume of a killed container runs as plain PostgreSQL", [], async () => {
  await buildTestImage();
  await using network = await createEngineObject("network");
  await using volume = await createEngineObject("volume");
  const imageOnVolume = [
    `--network=${network.name}`,
    "--hostname=pg1",
    `--env=POSTGRES_PASSWORD=${password}`,
    ...CONFINEMENT,
    `--volume=${volume.name}:/var/lib/postgresql`,
    TEST_IMAGE,
  ];
  await using node = await startContainer(...imageOnVolume);
  await untilContainersServe([node]);
  await query(node, "create table t as select 7 n");
  await podman("kill", node.name);

  const output = await podman("run", "--rm", ...imageOnVolume, "eject", "--yes");
  await using plain = await startContainer(...imageOnVolume, ...foregroundCommandIn(output));

  // The statement returns a row only if the one from before the kill has survived, and the server is writable.
  assertEquals(await query(plain, "update t set n = 8 returning *"), ["8"]);
});
