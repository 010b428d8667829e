/**
 * The image's smoke test, which .ci/run includes. A "ledger" is a client that keeps inserting rows, and remembers which
 * of them were acknowledged.
 *
 * @module
 */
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
/** Every node has a router on this port, which forwards to the primary. */
const ROUTER_PORT = 7432;
const ROWS_BEFORE_KILL = 20;

/** Starts three containers that are confined as in compose.yaml. `stack` removes them. */
async function startNodes(stack: AsyncDisposableStack): Promise<TestContainer[]> {
  const network = stack.use(await createEngineObject("network"));
  const nodes: TestContainer[] = [];
  for (const name of NAMES) {
    const volume = stack.use(await createEngineObject("volume"));
    const node = await startContainer(
      ...[`--network=${network.name}`, `--hostname=${name}`, `--network-alias=${name}`],
      ...[`--env=POSTGRES_PASSWORD=${SECRET}`, `--env=PGRAFT_SECRET=${SECRET}`, `--env=PGRAFT_NODES=${NAMES}`],
      ...["--read-only", "--tmpfs=/tmp", "--tmpfs=/run/postgresql", "--cap-drop=ALL"],
      `--volume=${volume.name}:/var/lib/postgresql`,
      TEST_IMAGE,
    );
    nodes.push(stack.use(node));
  }
  return nodes;
}

containerTest("a new cluster of three containers loses no row when its primary is killed", [], async () => {
  await buildTestImage();
  await using stack = new AsyncDisposableStack();
  const nodes = await startNodes(stack);
  const primary = await untilContainersServe(nodes);
  const standby = present(nodes.find((node) => node !== primary), "a standby");
  const router = { host: await standby.address(), port: ROUTER_PORT, password: SECRET };
  await using ledger = await startRoutedLedger([router]);
  await ledger.untilAcknowledged(ROWS_BEFORE_KILL);

  await podman("kill", primary.name);

  // This waits for further acknowledged rows, and then looks for every acknowledged row in the table.
  await assertNoRowLost(ledger, router);
});
