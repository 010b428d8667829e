/**
 * Tests adding and removing database nodes while clients write.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import {
  checkLedger,
  type Ledger,
  type PgCluster,
  type PgNode,
  startLedger,
  type WireAddress,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, ROWS } from "../../kits/postgres/scenario_kit.ts";

const CHANGE_TIMEOUT_MS = 90_000;
/** Long enough for a new member to clone. */
const MEMBERS_TIMEOUT_MS = 120_000;

/** Runs a function under write load. The function may add to the clients' host list. */
async function underGrowingLoad(
  cluster: PgCluster,
  run: (ledger: Ledger, hosts: WireAddress[]) => Promise<void>,
): Promise<void> {
  const hosts = cluster.hosts();
  await using ledger = startLedger({ hosts });
  await ledger.untilAcknowledged(ROWS);

  await run(ledger, hosts);
  await ledger.untilAcknowledged(ROWS);
  assertLedgerIntact(await checkLedger(cluster, ledger));
}

async function addNode(cluster: PgCluster, hosts: WireAddress[], id: number): Promise<void> {
  const { port } = await cluster.add(id);
  hosts.push({ host: "127.0.0.1", port });
  await cluster.settled(MEMBERS_TIMEOUT_MS);
}

/** Removes a node, after a switchover if it is the primary. */
async function retire(cluster: PgCluster, node: PgNode): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  if (primary === node) {
    const options = { timeoutMs: CHANGE_TIMEOUT_MS };
    await node.agent.client.request("POST", "/v1/switchover", {}, options);
    await cluster.untilWritable(epoch);
    await cluster.settled();
  }

  await cluster.remove(node);
  await cluster.settled(MEMBERS_TIMEOUT_MS);
}

Deno.test("replacing all three nodes one at a time loses no acknowledged row", () =>
  withPgCluster({}, (cluster) =>
    underGrowingLoad(cluster, async (ledger, hosts) => {
      for (const original of [...cluster.nodes]) {
        // Nodes 1 to 3 are replaced by nodes 4 to 6.
        await addNode(cluster, hosts, original.id + 3);
        await retire(cluster, original);
        await ledger.untilAcknowledged(ROWS);
      }

      assertEquals(cluster.nodes.map(({ id }) => id), [4, 5, 6]);
    })));

Deno.test("a cluster that has grown to five nodes survives the loss of two", () =>
  withPgCluster({}, (cluster) =>
    underGrowingLoad(cluster, async (ledger, hosts) => {
      await addNode(cluster, hosts, 4);
      await addNode(cluster, hosts, 5);
      assertEquals((await cluster.view()).sync?.required, 2);

      const { primary, epoch } = await cluster.settled();
      const [standby] = await cluster.standbys();
      await Promise.all([primary.kill(), standby?.kill()]);
      await cluster.untilWritable(epoch);
      await ledger.untilAcknowledged(ROWS);

      primary.restart();
      standby?.restart();
      await cluster.settled(MEMBERS_TIMEOUT_MS);
    })));
