import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { until, withCluster } from "../../kits/nodes/mod.ts";

Deno.test("a cluster enables TLS between its peers when all nodes restart together", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const configFileOf = (id: number): string => join(directory, `node${id}.conf`);
    const configure = async (id: number, stage: "plaintext" | "tls"): Promise<void> => {
      const { cert, key } = stage === "plaintext" ? { cert: "", key: "" } : await authority.issue(`node${id}`);
      const ca = stage === "plaintext" ? "" : authority.ca;
      await Deno.writeTextFile(
        configFileOf(id),
        `[raft]\ntls_cert = ${cert}\ntls_key = ${key}\ntls_ca = ${ca}\n`,
      );
    };

    for (const id of [1, 2, 3]) await configure(id, "plaintext");
    const options = { ownFlags: ({ id }: { readonly id: number }) => ({ config: configFileOf(id) }) };
    await withCluster(options, async (cluster) => {
      for (const node of cluster.nodes) {
        await configure(node.id, "tls");
        assertEquals(await node.terminate(), 0);
      }
      for (const node of cluster.nodes) node.restart();

      for (const node of cluster.nodes) {
        await node.ready();
        await until(async () => assertEquals((await node.client.put("key", "value")).kind, "ok"), {
          what: "a put is committed",
        });
      }

      for (const { raft } of cluster.nodes) {
        const answer = await fetch(`http://${raft}/raft/v1/challenge`).catch(() => null);
        assert(answer === null, "a peer port still accepts plaintext");
      }
    });
  }));
