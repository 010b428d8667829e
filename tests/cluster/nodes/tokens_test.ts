import { assertEquals } from "@std/assert";
import { type ClusterNode, createNodeClient, until, withCluster } from "../../kits/nodes/mod.ts";
import { okValue, untilWritten } from "../../kits/nodes/node_kit.ts";

/** Waits until a node answers whoever shows a token so. */
async function untilAnswered({ id, api }: ClusterNode, token: string, status: number): Promise<void> {
  using client = createNodeClient({ api, token });
  await until(async () => (await client.request("GET", "/v1/status")).status === status || null, {
    what: `node ${id} answers ${status}`,
  });
}

Deno.test("a token that one node makes counts on all, through restarts, until it is revoked", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [maker, other] = cluster.nodes.filter((node) => node !== leader);
    if (!maker || !other) throw new Error("There are three nodes");
    // Members say what they know once they are in.
    const token = await until(async () => {
      const body = { name: "deploy", right: "operate" };
      const answer = await maker.client.request("POST", "/v1/tokens", body);
      return answer.kind === "ok" ? (answer.value as { token: string }).token : null;
    }, { what: "a token is made" });
    for (const node of cluster.nodes) await untilAnswered(node, token, 200);

    using client = createNodeClient({ api: other.api, token });
    okValue(await client.request("POST", "/v1/pause", {}));
    await untilWritten(
      other,
      /audit: A changing call was answered caller="token deploy" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
    );
    assertEquals((await client.request("GET", "/v1/tokens")).status, 403);

    await Promise.all(cluster.nodes.map((node) => node.terminate()));
    for (const node of cluster.nodes) node.restart();
    await cluster.ready();
    for (const node of cluster.nodes) await untilAnswered(node, token, 200);

    okValue(await maker.client.request("DELETE", "/v1/tokens/deploy"));
    for (const node of cluster.nodes) {
      await untilAnswered(node, token, 401);
      assertEquals(node.output().includes(token), false);
    }
  }));
