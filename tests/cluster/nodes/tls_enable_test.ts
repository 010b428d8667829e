/**
 * Tests a running cluster of three nodes that switches its peer ports from plaintext to TLS. The steps share the
 * cluster and run in order.
 *
 * @module
 */
import { assertEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { step } from "../../kits/steps.ts";

/** Empty paths turn TLS off. */
const NO_TLS = { cert: "", key: "", ca: "" };

function writeTlsSettings(configFile: string, { cert, key, ca }: typeof NO_TLS): Promise<void> {
  return Deno.writeTextFile(configFile, `[raft]\ntls_cert = ${cert}\ntls_key = ${key}\ntls_ca = ${ca}\n`);
}

Deno.test("a cluster that enables TLS between its peers", (t) =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const configFileOf = (id: number): string => join(directory, `node${id}.conf`);
    for (const id of [1, 2, 3]) await writeTlsSettings(configFileOf(id), NO_TLS);

    await withCluster({ ownFlags: ({ id }) => ({ config: configFileOf(id) }) }, async (cluster) => {
      await step(t, "commits again after all nodes have restarted together", async () => {
        for (const node of cluster.nodes) {
          const certificate = await authority.issue(`node${node.id}`);
          await writeTlsSettings(configFileOf(node.id), { ...certificate, ca: authority.ca });
          assertEquals(await node.terminate(), 0);
        }

        for (const node of cluster.nodes) node.restart();

        for (const node of cluster.nodes) {
          await node.ready();
          await until(async () => okValue(await node.client.put("key", "value")), { what: "a put is committed" });
        }
      });

      await step(t, "no longer answers plaintext on any peer port", async () => {
        for (const { raft: peerAddress } of cluster.nodes) {
          // This path needs no authentication.
          await assertRejects(() => fetch(`http://${peerAddress}/raft/v1/challenge`), TypeError);
        }
      });
    });
  }));
