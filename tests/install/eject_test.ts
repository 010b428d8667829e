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
  untilContainersServe,
} from "../kits/containers/mod.ts";

const password = "only-for-this-test-0123456789abcdef";

containerTest("the volume of a killed container can be ejected, and then runs as plain PostgreSQL", [], async () => {
  await buildTestImage();
  await using network = await createEngineObject("network");
  await using volume = await createEngineObject("volume");
  const args = [
    ...[`--network=${network.name}`, "--hostname=pg1", `--env=POSTGRES_PASSWORD=${password}`],
    ...["--read-only", "--tmpfs=/tmp", "--tmpfs=/run/postgresql", "--cap-drop=ALL"],
    ...[`--volume=${volume.name}:/var/lib/postgresql`, TEST_IMAGE],
  ];

  await using node = await startContainer(...args);
  await untilContainersServe([node]);
  await queryWhenOpen({ host: await node.address(), port: 5432, password }, "create table t as select 7 n");
  await podman("kill", node.name);

  const output = await podman("run", "--rm", ...args, "eject", "--yes");
  const [, binDir, dataDir = ""] = present(/(\S+)\/pg_ctl -D (\S+)/.exec(output), "the start command");
  await using plain = await startContainer(...args, `${binDir}/postgres`, "-D", dataDir);

  const address = { host: await plain.address(), port: 5432, password };
  assertEquals(await queryWhenOpen(address, "update t set n = 8 returning *"), ["8"]);
});
