/**
 * Tests that API tokens and web UI links are replicated to every node, and that a revocation cannot be bypassed.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { type ClusterNode, NodeClient, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/nodes/node_kit.ts";

/** Waits until a node responds with `status` to a request with `token`. */
async function untilStatus({ id, api }: ClusterNode, token: string, status: number): Promise<void> {
  using client = new NodeClient({ api, token });
  await until(async () => (await client.request("GET", "/v1/status")).status === status || null, {
    what: `node ${id} answers ${status}`,
  });
}

Deno.test("a token created on one node is valid on all nodes, across restarts, until it is revoked", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [issuer, other] = cluster.nodes.filter((node) => node !== leader);
    if (!issuer || !other) throw new Error("There are three nodes");

    // The request is retried, because it fails until all members have reported in.
    const token = await until(async () => {
      const body = { name: "deploy", permission: "operate" };
      const answer = await issuer.client.request("POST", "/v1/tokens", body);
      return answer.kind === "ok" ? (answer.value as { token: string }).token : null;
    }, { what: "a token is created" });
    for (const node of cluster.nodes) await untilStatus(node, token, 200);

    using client = new NodeClient({ api: other.api, token });
    okValue(await client.request("POST", "/v1/pause", {}));
    await untilLogged(
      other,
      /audit: .*code=audit_write caller="token deploy" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
    );
    assertEquals((await client.request("GET", "/v1/tokens")).status, 403);

    await Promise.all(cluster.nodes.map((node) => node.terminate()));
    for (const node of cluster.nodes) node.restart();
    await cluster.ready();
    for (const node of cluster.nodes) await untilStatus(node, token, 200);

    okValue(await issuer.client.request("DELETE", "/v1/tokens/deploy"));
    for (const node of cluster.nodes) {
      await untilStatus(node, token, 401);
      assertEquals(node.output().includes(token), false);
    }
  }));

/** Returns the HTTP status of a call such as "GET /v1/status". */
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

Deno.test("a node that may have missed a revocation accepts neither tokens nor web UI links", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [late, other] = cluster.nodes.filter((node) => node !== leader);
    if (!late || !other) throw new Error("There are three nodes");

    const create = async (path: string, name: string): Promise<Record<string, string>> =>
      okValue(await late.client.request("POST", path, { name, permission: "administer" })) as Record<string, string>;
    const { token: revoked = "" } = await create("/v1/tokens", "revoked");
    const { token: valid = "" } = await create("/v1/tokens", "valid");
    const { url = "" } = await create("/v1/ui/links", "old");
    const link = url.slice(url.indexOf("#link=") + "#link=".length);

    /** Returns the statuses of five requests with the token, and of a login with the old link. */
    const tryAll = (token: string): Promise<number[]> =>
      Promise.all([
        statusOf(late, token, "GET /v1/status"),
        statusOf(late, token, "GET /v1/secret"),
        statusOf(late, token, "GET /v1/kv?stale=true"),
        statusOf(late, token, "POST /v1/tokens", { name: "minted", permission: "administer" }),
        statusOf(late, token, "POST /v1/ui/links", { name: "minted", permission: "administer" }),
        statusOf(late, link, "POST /v1/ui/session"),
      ]);
    const withoutQuorum = async (run: () => Promise<void>): Promise<void> => {
      for (const node of [leader, other]) node.freeze();
      await run().finally(() => [leader, other].forEach((node) => node.thaw()));
    };

    // The node misses the revocation of the token and a rotation of the secret, which invalidates the link.
    await late.kill();
    okValue(await leader.client.request("DELETE", "/v1/tokens/revoked"));
    okValue(await leader.client.request("POST", "/v1/secret", {}));
    await withoutQuorum(async () => {
      late.restart();
      await until(async () => (await late.client.request("GET", "/v1/nodes")).status === 200 || null, {
        what: "the node accepts the token from its token file",
      });
      assertEquals(await tryAll(revoked), [503, 503, 503, 503, 503, 503]);
    });

    // Once it has caught up, it rejects both.
    await untilStatus(late, revoked, 401);
    assertEquals(await tryAll(revoked), [401, 401, 401, 401, 401, 401]);

    // Without a quorum, a valid token may still read the status, but nothing else.
    await withoutQuorum(async () => assertEquals(await tryAll(valid), [200, 503, 503, 503, 503, 401]));
  }));
