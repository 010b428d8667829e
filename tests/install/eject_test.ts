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

containerTest("the volume of a killed container is ejected, and then serves as a plain PostgreSQL", [], async () => {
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

  const text = await podman("run", "--rm", ...args, "eject", "--yes");
  const [, programs, dataDir = ""] = present(/(\S+)\/pg_ctl -D (\S+)/.exec(text), "the start command");
  await using plain = await startContainer(...args, `${programs}/postgres`, "-D", dataDir);
  const place = { host: await plain.address(), port: 5432, password };
  assertEquals(await queryWhenOpen(place, "update t set n = 8 returning *"), ["8"]);
});
