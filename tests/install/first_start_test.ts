import { present } from "../../base/mod.ts";
import {
  assertNoRowLost,
  buildTestImage,
  containerTest,
  createEngineObject,
  podman,
  startContainer,
  startRoutedLedger,
  TEST_IMAGE,
  type TestContainer,
  untilContainersServe,
} from "../kits/containers/mod.ts";

const SECRET = "only-for-this-test-0123456789abcdef";
const NAMES = ["pg1", "pg2", "pg3"];

// .ci/run runs this one. The containers are confined as in compose.yaml.
containerTest(
  "three containers form a cluster, and lose no row when the primary's container is killed",
  [],
  async () => {
    await buildTestImage();
    await using stack = new AsyncDisposableStack();
    const network = stack.use(await createEngineObject("network"));
    const nodes: TestContainer[] = [];
    for (const name of NAMES) {
      const volume = stack.use(await createEngineObject("volume"));
      nodes.push(
        stack.use(
          await startContainer(
            ...[`--network=${network.name}`, `--hostname=${name}`, `--network-alias=${name}`],
            ...[`--env=POSTGRES_PASSWORD=${SECRET}`, `--env=PGRAFT_SECRET=${SECRET}`, `--env=PGRAFT_NODES=${NAMES}`],
            ...["--read-only", "--tmpfs=/tmp", "--tmpfs=/run/postgresql", "--cap-drop=ALL"],
            `--volume=${volume.name}:/var/lib/postgresql`,
            TEST_IMAGE,
          ),
        ),
      );
    }

    const primary = await untilContainersServe(nodes);
    const standby = present(nodes.find((node) => node !== primary), "a standby");
    const router = { host: await standby.address(), port: 7432, password: SECRET };
    await using ledger = await startRoutedLedger([router]);
    await ledger.untilAcknowledged(20);

    await podman("kill", primary.name);

    await assertNoRowLost(ledger, router);
  },
);
