/**
 * Tests mutual TLS between the peer ports of three running nodes, on which they exchange Raft messages.
 *
 * A test's steps share a cluster and run in order. `put()` writes a key through Raft, so it succeeds only if a node can
 * talk to its peers. `okValue()` throws unless a request has succeeded.
 *
 * @module
 */
import { assertEquals, assertGreater, assertNotEquals, assertRejects } from "@std/assert";
import { join } from "node:path";
import { parseHostPort, present, writeAll } from "../../../base/mod.ts";
import {
  type Authority,
  type CertificateFiles,
  type CertificateOptions,
  makeAuthority,
  replaceFiles,
  withCertificates,
} from "../../kits/certificates/mod.ts";
import {
  type ClusterNode,
  type ClusterOptions,
  okValue,
  RUN_PGRAFT,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

/** Returns the files that `issue("node1")` and so on write into `directory`. */
function filesOf(directory: string, id: number): CertificateFiles {
  return { cert: join(directory, `node${id}.pem`), key: join(directory, `node${id}.key`) };
}

/** Issues a certificate for each of the three nodes, and returns the cluster options that make them use it. */
async function peersOverTls(
  directory: string,
  authority: Authority,
  options: CertificateOptions = {},
): Promise<ClusterOptions> {
  for (const id of [1, 2, 3]) await authority.issue(`node${id}`, options);
  return {
    ownFlags: ({ id }) => ({
      "raft-tls-cert": filesOf(directory, id).cert,
      "raft-tls-key": filesOf(directory, id).key,
      "raft-tls-ca": authority.ca,
    }),
  };
}

async function readPem({ cert, key }: CertificateFiles): Promise<{ cert: string; key: string }> {
  return { cert: await Deno.readTextFile(cert), key: await Deno.readTextFile(key) };
}

/** Requests the one path of a peer port that needs no authentication beyond TLS, and returns the status. */
async function requestChallenge(
  { raft: address }: ClusterNode,
  scheme: "http" | "https",
  options: Deno.CreateHttpClientOptions,
): Promise<number> {
  using client = Deno.createHttpClient({ ...options, http2: true });
  const response = await fetch(`${scheme}://${address}/raft/v1/challenge`, { client });
  await response.body?.cancel();
  return response.status;
}

/** The ways in which a client notices that the server has hung up. */
const HANG_UP_ERRORS = [Deno.errors.UnexpectedEof, Deno.errors.ConnectionReset, Deno.errors.BrokenPipe];

/**
 * Completes a TLS handshake and requests a challenge. Returns the status line, or "hung up" if the node closes the
 * connection instead. Any other failure is thrown.
 */
async function responseAfterHandshake(node: ClusterNode, caCerts: string[], files: CertificateFiles): Promise<string> {
  const { host: hostname, port } = present(parseHostPort(node.raft), "the peer address");
  using connection = await Deno.connectTls({ hostname, port, caCerts, ...await readPem(files) });
  await connection.handshake();
  try {
    await writeAll(connection, `GET /raft/v1/challenge HTTP/1.1\r\nhost: ${node.raft}\r\n\r\n`);
    const buffer = new Uint8Array(4096);
    const size = await connection.read(buffer);
    return size === null ? "hung up" : new TextDecoder().decode(buffer.subarray(0, size)).replace(/\r\n.*/s, "");
  } catch (error) {
    if (HANG_UP_ERRORS.some((kind) => error instanceof kind)) return "hung up";
    throw error;
  }
}

/** Waits for the reason of a failed handshake in a node's log. The client may see only an EOF or a reset. */
function untilHandshakeFailed(node: ClusterNode, reason: RegExp): Promise<void> {
  return untilLogged(node, new RegExp(`code=tls_handshake_failed listener=peers reason=.*${reason.source}`));
}

Deno.test("a peer port with TLS", (t) =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const caCerts = [await Deno.readTextFile(authority.ca)];

    await withCluster(await peersOverTls(directory, authority), async (cluster) => {
      await t.step("carries a write from one node to another", async () => {
        okValue(await cluster.node(2).client.put("a", "1"));

        assertEquals(okValue(await cluster.node(3).client.get("a"))?.value, "1");
      });

      await t.step("accepts a client with a certificate from the cluster's CA", async () => {
        const certificate = await readPem(filesOf(directory, 1));

        const status = await requestChallenge(cluster.node(1), "https", { caCerts, ...certificate });

        // A challenge comes in a header, so the response has no content.
        assertEquals(status, 204);
      });

      // Each rejection goes to a node of its own, because a node logs at most one failed handshake per minute.

      await t.step("rejects a client without a certificate", async () => {
        const node = cluster.node(1);

        await assertRejects(() => requestChallenge(node, "https", { caCerts }), TypeError);

        await untilHandshakeFailed(node, /peer sent no certificates/);
      });

      await t.step("hangs up on a client with a certificate from another CA", async () => {
        const node = cluster.node(2);
        const otherAuthority = await makeAuthority(directory, "untrusted");
        const foreignCertificate = await otherAuthority.issue("foreign");

        const toForeigner = await responseAfterHandshake(node, caCerts, foreignCertificate);
        const toMember = await responseAfterHandshake(node, caCerts, filesOf(directory, 1));

        // The node logs no reason for this one. That it serves the same request to a member shows the cause.
        assertEquals(toForeigner, "hung up");
        assertEquals(toMember, "HTTP/1.1 204 No Content");
      });

      await t.step("rejects a client without TLS", async () => {
        const node = cluster.node(3);

        await assertRejects(() => requestChallenge(node, "http", { http1: false }), TypeError);

        await untilHandshakeFailed(node, /corrupt message of type InvalidContentType/);
      });
    });
  }));

/** Starts an HTTPS server that accepts every request, and records the paths. */
async function startServer(address: string, files: CertificateFiles): Promise<AsyncDisposable & { paths: string[] }> {
  const { host: hostname, port } = present(parseHostPort(address), "an address");
  const paths: string[] = [];
  const server = Deno.serve({ hostname, port, ...await readPem(files), onListen: () => {} }, (request) => {
    paths.push(new URL(request.url).pathname);
    return new Response(null, { status: 204 });
  });
  return { paths, [Symbol.asyncDispose]: () => server.shutdown() };
}

Deno.test("a server with a certificate from a public CA", (t) =>
  withCertificates(async (directory) => {
    const options = await peersOverTls(directory, await makeAuthority(directory));
    const publicCa = await makeAuthority(directory, "public");
    const certificate = await publicCa.issue("server");
    // This variable adds the CA to those that the nodes trust by default.
    const command = ["env", `DENO_CERT=${publicCa.ca}`, Deno.execPath(), ...RUN_PGRAFT];

    await withCluster({ ...options, command }, async (cluster) => {
      const node1 = cluster.node(1);
      const { raft: addressOfNode3 } = cluster.node(3);
      await cluster.node(3).kill();
      // Node 1 keeps trying to reconnect to node 3, and so reaches this server.
      await using server = await startServer(addressOfNode3, certificate);

      await step(t, "is not trusted in the place of a peer", async () => {
        await untilLogged(node1, /not signed by a CA that this node trusts/);

        assertEquals(server.paths, []);
      });

      await step(t, "is trusted as a webhook", async () => {
        await until(async () => okValue(await node1.client.put("a", "1")), { what: "there is a leader" });

        // A node sends a test message to a webhook before it saves the URL.
        okValue(await node1.client.request("PUT", "/v1/webhook", { url: `https://${addressOfNode3}/hook` }));

        assertEquals(new Set(server.paths), new Set(["/hook"]));
      });
    });
  }));

/** Long enough for a cluster to form, short enough to wait for its end. */
const SHORT_LIFE_MS = 15_000;

Deno.test("when the nodes' certificates expire", (t) =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const options = await peersOverTls(directory, authority, { lifeMs: SHORT_LIFE_MS });
    // A certificate is valid through the last second of its validity period.
    const expiresAtMs = Date.now() + SHORT_LIFE_MS + 1000;

    await withCluster(options, async (cluster) => {
      const node3 = cluster.node(3);
      okValue(await cluster.node(1).client.put("a", "before"));
      await until(() => assertGreater(Date.now(), expiresAtMs), { what: "the certificates have expired" });

      await step(t, "open connections keep working", async () => {
        okValue(await cluster.node(2).client.put("a", "expired"));
      });

      await step(t, "a node still starts, with an error in its log", async () => {
        await node3.terminate();

        node3.restart();

        await untilLogged(node3, /expired on[^]*code=api_listening/);
      });

      await step(t, "the restarted node cannot reach its peers", async () => {
        const result = await node3.client.put("a", "rejected");

        assertNotEquals(result.kind, "ok");
        await untilLogged(node3, /the peer's certificate has expired/);
      });

      await step(t, "every node loads a renewed certificate without a restart", async () => {
        for (const { id } of cluster.nodes) {
          // The new certificates are valid for a day.
          await replaceFiles(await authority.issue(`node${id}new`), filesOf(directory, id));
        }

        for (const node of cluster.nodes) await untilLogged(node, /code=certificates_reloaded listener=peers/);
        okValue(await cluster.node(2).client.put("a", "renewed"));
      });

      await step(t, "new connections use the renewed certificates", async () => {
        await node3.kill();

        node3.restart();
        await node3.ready();

        okValue(await node3.client.put("a", "again"));
      });
    });
  }));
