/**
 * Tests that API tokens and web UI links are replicated to every node, and that a revocation cannot be bypassed.
 *
 * A token's permission is `read`, `operate` or `administer`, in rising order. A link is a credential for logging in to
 * the web UI. A node's own `client` uses the token from its token file, which does not depend on Raft. A test's steps
 * share a cluster of three nodes and run in order. `okValue()` throws unless a request has succeeded.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { type ClusterNode, NodeClient, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

const OK = 200;
const UNAUTHORIZED = 401;
const FORBIDDEN = 403;
const UNAVAILABLE = 503;

async function createToken({ client }: ClusterNode, name: string, permission: string): Promise<string> {
  const result = await client.request("POST", "/v1/tokens", { name, permission });
  return (okValue(result) as { token: string }).token;
}

/** Creates a web UI link, and returns the credential in it. */
async function createLink({ client }: ClusterNode, name: string): Promise<string> {
  const result = await client.request("POST", "/v1/ui/links", { name, permission: "administer" });
  const { url } = okValue(result) as { url: string };
  return present(url.split("#link=")[1], "a credential");
}

/** Returns the HTTP status of a call such as "GET /v1/status". */
async function statusOf({ api }: ClusterNode, credential: string, call: string, body?: object): Promise<number> {
  const [method = "", path] = call.split(" ");
  const response = await fetch(`http://${api}${path}`, {
    method,
    headers: { authorization: `Bearer ${credential}`, "content-type": "application/json", connection: "close" },
    body: body ? JSON.stringify(body) : null,
  });
  await response.body?.cancel();
  return response.status;
}

/** Waits until a node responds with `status` to a read with `token`. */
async function untilStatus({ id, api }: ClusterNode, token: string, status: number): Promise<void> {
  using client = new NodeClient({ api, token });
  await until(async () => assertEquals((await client.request("GET", "/v1/status")).status, status), {
    what: `node ${id} answers ${status}`,
  });
}

Deno.test("a token that one follower has created", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [issuer, other] = cluster.nodes.filter((node) => node !== leader);
    assert(issuer && other);
    // The request is retried, because it fails until all members have reported in.
    const token = await until(() => createToken(issuer, "deploy", "operate"), { what: "a token is created" });

    await step(t, "is valid on all nodes", async () => {
      for (const node of cluster.nodes) await untilStatus(node, token, OK);
    });

    await step(t, "is named in another node's audit log", async () => {
      using client = new NodeClient({ api: other.api, token });

      okValue(await client.request("POST", "/v1/pause", {}));

      await untilLogged(
        other,
        /audit: .*code=audit_write caller="token deploy" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
      );
    });

    await step(t, "is limited to its permission on another node", async () => {
      // Listing the tokens needs `administer`.
      assertEquals(await statusOf(other, token, "GET /v1/tokens"), FORBIDDEN);
    });

    await step(t, "survives a restart of all nodes", async () => {
      await Promise.all(cluster.nodes.map((node) => node.terminate()));
      for (const node of cluster.nodes) node.restart();
      await cluster.ready();

      for (const node of cluster.nodes) await untilStatus(node, token, OK);
    });

    await step(t, "is rejected by all nodes once it is revoked", async () => {
      okValue(await issuer.client.request("DELETE", "/v1/tokens/deploy"));

      for (const node of cluster.nodes) await untilStatus(node, token, UNAUTHORIZED);
    });

    await step(t, "has appeared in no node's log", () => {
      for (const node of cluster.nodes) assert(!node.output().includes(token));
    });
  }));

/** Uses a token in five ways and a link to log in, all at once. Returns the HTTP status of each attempt. */
async function tryCredentials(node: ClusterNode, token: string, link: string): Promise<Record<string, number>> {
  const newCredential = { name: "minted", permission: "administer" };
  const [readStatus, readSecret, readKeys, mintToken, mintLink, logIn] = await Promise.all([
    statusOf(node, token, "GET /v1/status"),
    statusOf(node, token, "GET /v1/secret"),
    statusOf(node, token, "GET /v1/kv?stale=true"),
    statusOf(node, token, "POST /v1/tokens", newCredential),
    statusOf(node, token, "POST /v1/ui/links", newCredential),
    statusOf(node, link, "POST /v1/ui/session"),
  ]);
  return { readStatus, readSecret, readKeys, mintToken, mintLink, logIn };
}

/** The result of `tryCredentials()` if every attempt gets the same status. */
function allAttempts(status: number): Record<string, number> {
  const attempts = ["readStatus", "readSecret", "readKeys", "mintToken", "mintLink", "logIn"];
  return Object.fromEntries(attempts.map((attempt) => [attempt, status]));
}

/** Freezes nodes until the result is disposed of. */
function freeze(...nodes: ClusterNode[]): Disposable {
  for (const node of nodes) node.freeze();
  return { [Symbol.dispose]: () => nodes.forEach((node) => node.thaw()) };
}

Deno.test("a node that was down during a revocation", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [node, otherFollower] = cluster.nodes.filter((node) => node !== leader);
    assert(node && otherFollower);
    const revokedToken = await createToken(node, "revoked", "administer");
    const validToken = await createToken(node, "valid", "administer");
    const revokedLink = await createLink(node, "old");
    await node.kill();
    okValue(await leader.client.request("DELETE", "/v1/tokens/revoked"));
    // A rotation of the cluster's secret revokes all links.
    okValue(await leader.client.request("POST", "/v1/secret", {}));

    await step(t, "accepts neither token nor link while it cannot catch up", async () => {
      using _noQuorum = freeze(leader, otherFollower);
      node.restart();
      await until(() => node.client.read("/v1/nodes"), { what: "the node accepts the token from its token file" });

      const statuses = await tryCredentials(node, revokedToken, revokedLink);

      // The node cannot tell what was revoked while it was down, so it neither accepts nor rejects them.
      assertEquals(statuses, allAttempts(UNAVAILABLE));
    });

    await step(t, "rejects both once it has caught up", async () => {
      await untilStatus(node, revokedToken, UNAUTHORIZED);

      const statuses = await tryCredentials(node, revokedToken, revokedLink);

      assertEquals(statuses, allAttempts(UNAUTHORIZED));
    });

    await step(t, "lets a valid token read only the status when the quorum is lost again", async () => {
      using _noQuorum = freeze(leader, otherFollower);

      const statuses = await tryCredentials(node, validToken, revokedLink);

      // It needs no quorum to reject the link, whose revocation it now knows.
      assertEquals(statuses, { ...allAttempts(UNAVAILABLE), readStatus: OK, logIn: UNAUTHORIZED });
    });
  }));
