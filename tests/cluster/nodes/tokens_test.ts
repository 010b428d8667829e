import { assertEquals } from "@std/assert";
import { type ClusterNode, NodeClient, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { untilWritten } from "../../kits/nodes/node_kit.ts";

/** Waits until a node answers whoever shows a token so. */
async function untilAnswered({ id, api }: ClusterNode, token: string, status: number): Promise<void> {
  using client = new NodeClient({ api, token });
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
      const body = { name: "deploy", permission: "operate" };
      const answer = await maker.client.request("POST", "/v1/tokens", body);
      return answer.kind === "ok" ? (answer.value as { token: string }).token : null;
    }, { what: "a token is made" });
    for (const node of cluster.nodes) await untilAnswered(node, token, 200);

    using client = new NodeClient({ api: other.api, token });
    okValue(await client.request("POST", "/v1/pause", {}));
    await untilWritten(
      other,
      /audit: .*code=audit_write caller="token deploy" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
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

/** The status of one call, whose client gives up on a change after a moment. */
async function statusOf({ api }: ClusterNode, token: string, call: string, body?: object): Promise<number> {
  const [method = "", path] = call.split(" ");
  const response = await fetch(`http://${api}${path}`, {
    method,
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json", connection: "close" },
    body: body ? JSON.stringify(body) : null,
  });
  await response.body?.cancel();
  return response.status;
}

Deno.test("a node that may have missed a revocation trusts no token or link", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [late, other] = cluster.nodes.filter((node) => node !== leader);
    if (!late || !other) throw new Error("There are three nodes");
    const make = async (path: string, name: string): Promise<Record<string, string>> =>
      okValue(await late.client.request("POST", path, { name, permission: "administer" })) as Record<string, string>;
    const { token: revoked = "" } = await make("/v1/tokens", "revoked");
    const { token: valid = "" } = await make("/v1/tokens", "valid");
    const { url = "" } = await make("/v1/ui/links", "old");
    const link = url.slice(url.indexOf("#link=") + "#link=".length);
    const tryAll = (token: string): Promise<number[]> =>
      Promise.all([
        statusOf(late, token, "GET /v1/status"),
        statusOf(late, token, "GET /v1/secret"),
        statusOf(late, token, "GET /v1/kv?stale=true"),
        statusOf(late, token, "POST /v1/tokens", { name: "minted", permission: "administer" }),
        statusOf(late, token, "POST /v1/ui/links", { name: "minted", permission: "administer" }),
        statusOf(late, link, "POST /v1/ui/session"),
      ]);
    const withoutMajority = async (run: () => Promise<void>): Promise<void> => {
      for (const node of [leader, other]) node.freeze();
      await run().finally(() => [leader, other].forEach((node) => node.thaw()));
    };

    await late.kill();
    okValue(await leader.client.request("DELETE", "/v1/tokens/revoked"));
    okValue(await leader.client.request("POST", "/v1/secret", {}));
    await withoutMajority(async () => {
      late.restart();
      await until(async () => (await late.client.request("GET", "/v1/nodes")).status === 200 || null, {
        what: "it serves a token from its file",
      });
      assertEquals(await tryAll(revoked), [503, 503, 503, 503, 503, 503]);
    });
    await untilAnswered(late, revoked, 401);
    assertEquals(await tryAll(revoked), [401, 401, 401, 401, 401, 401]);
    await withoutMajority(async () => assertEquals(await tryAll(valid), [200, 503, 503, 503, 503, 401]));
  }));
