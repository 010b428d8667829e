/**
 * Tests adding and removing database nodes while clients write.
 *
 * Each cluster starts with nodes 1 to 3. The `ledger` is a set of clients that insert rows, and record which were
 * acknowledged. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary of a later one, and
 * `settled()` until all standbys stream. The steps of a test share its cluster, and run in order until one fails.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  checkLedger,
  type Ledger,
  type PgCluster,
  type PgNode,
  startLedger,
  type WireAddress,
  withPgCluster,
} from "../../kits/postgres/mod.ts";
import { assertLedgerIntact, CHANGE_TIMEOUT_MS, ROWS } from "../../kits/postgres/scenario_kit.ts";
import { testSteps } from "../ordered_steps.ts";

/** Long enough for a new member to clone. */
const MEMBERS_TIMEOUT_MS = 120_000;

/** Runs a function under write load, and fails if an acknowledged row is lost. It may add to the clients' hosts. */
async function assertNoRowLostDuring(
  cluster: PgCluster,
  run: (ledger: Ledger, hosts: WireAddress[]) => Promise<void>,
): Promise<void> {
  const hosts = cluster.hosts();
  await using ledger = startLedger({ hosts });
  // `ROWS` is a handful of further rows, which shows that the cluster accepts writes.
  await ledger.untilAcknowledged(ROWS);

  await run(ledger, hosts);
  await ledger.untilAcknowledged(ROWS);
  assertLedgerIntact(await checkLedger(cluster, ledger));
}

/** Adds a node to the cluster and to the clients' hosts, and waits until it streams. */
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
    assertNoRowLostDuring(cluster, async (ledger, hosts) => {
      const replacements = [{ oldId: 1, newId: 4 }, { oldId: 2, newId: 5 }, { oldId: 3, newId: 6 }];

      for (const { oldId, newId } of replacements) {
        await addNode(cluster, hosts, newId);
        await retire(cluster, cluster.node(oldId));
        await ledger.untilAcknowledged(ROWS);
      }

      assertEquals(cluster.nodes.map(({ id }) => id), [4, 5, 6]);
    })));

testSteps(
  "a cluster that grows to five nodes",
  {},
  (cluster, step) =>
    assertNoRowLostDuring(cluster, async (ledger, hosts) => {
      await step("has two standbys confirm each commit", async () => {
        await addNode(cluster, hosts, 4);
        await addNode(cluster, hosts, 5);

        const { sync } = await cluster.view();
        // A commit waits for half of the five nodes, rounded down.
        assertEquals(sync?.required, 2);
      });

      await step("survives losing the primary and a standby at once", async () => {
        const { primary, epoch } = await cluster.settled();
        const standby = present((await cluster.standbys())[0], "a standby");

        await Promise.all([primary.kill(), standby.kill()]);

        await cluster.untilWritable(epoch);
        await ledger.untilAcknowledged(ROWS);
        primary.restart();
        standby.restart();
        await cluster.settled(MEMBERS_TIMEOUT_MS);
      });
    }),
);
