/**
 * Tests mutual TLS between the Raft ports of running nodes.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { parseHostPort, present } from "../../../base/mod.ts";
import {
  type Authority,
  type CertificateFiles,
  type CertificateOptions,
  makeAuthority,
  replaceFiles,
  withCertificates,
} from "../../kits/certificates/mod.ts";
import { type ClusterOptions, okValue, RUN_PGRAFT, until, withCluster } from "../../kits/nodes/mod.ts";

/** Returns cluster options that give each node its own certificate from `directory`, all from one CA. */
function peersOverTls(directory: string): ClusterOptions {
  return {
    ownFlags: ({ id }) => ({
      "raft-tls-cert": join(directory, `node${id}.pem`),
      "raft-tls-key": join(directory, `node${id}.key`),
      "raft-tls-ca": join(directory, "authority.ca.pem"),
    }),
  };
}

/** Issues a certificate for each of the three nodes. */
async function issueAll(
  authority: Authority,
  suffix = "",
  options: CertificateOptions = {},
): Promise<CertificateFiles[]> {
  const ids = [1, 2, 3];
  const all: CertificateFiles[] = [];
  for (const id of ids) {
    all.push(await authority.issue(`node${id}${suffix}`, options));
  }
  return all;
}

async function readPem({ cert, key }: CertificateFiles): Promise<{ cert: string; key: string }> {
  return { cert: await Deno.readTextFile(cert), key: await Deno.readTextFile(key) };
}

/** Asks a peer port for a challenge; returns the status, or why there is none. */
async function requestChallenge(
  address: string,
  scheme: "http" | "https",
  options: Deno.CreateHttpClientOptions,
): Promise<string> {
  using client = Deno.createHttpClient({ ...options, http2: true });
  try {
    const response = await fetch(`${scheme}://${address}/raft/v1/challenge`, { client });
    await response.body?.cancel();
    return String(response.status);
  } catch (error) {
    return error instanceof Error ? String(error.cause ?? error) : "";
  }
}

Deno.test("the peer port accepts only TLS clients with a certificate from the cluster's CA", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const [memberFiles] = await issueAll(authority);
    const untrusted = await makeAuthority(directory, "untrusted");
    const foreign = await untrusted.issue("foreign");

    await withCluster(peersOverTls(directory), async (cluster) => {
      okValue(await cluster.node(2).client.put("a", "1"));
      assertEquals(okValue(await cluster.node(3).client.get("a"))?.value, "1");

      const { raft } = cluster.node(1);
      const caCerts = [await Deno.readTextFile(authority.ca)];
      const member = await readPem(present(memberFiles, "a certificate"));
      assertEquals(await requestChallenge(raft, "https", { caCerts, ...member }), "204");

      // The failure may be a TLS alert, an EOF or a reset, but never an HTTP status.
      const withoutCertificate = await requestChallenge(raft, "https", { caCerts });
      const withForeignCertificate = await requestChallenge(raft, "https", { caCerts, ...await readPem(foreign) });
      const withoutTls = await requestChallenge(raft, "http", { http1: false });
      for (const result of [withoutCertificate, withForeignCertificate, withoutTls]) {
        assert(!/^\d+$/.test(result), result);
      }
    });
  }));

Deno.test("a node trusts the default CAs for a webhook, but not for a peer", () =>
  withCertificates(async (directory) => {
    await issueAll(await makeAuthority(directory));
    const publicCa = await makeAuthority(directory, "public");
    const certificate = await readPem(await publicCa.issue("server"));
    const command = ["env", `DENO_CERT=${publicCa.ca}`, Deno.execPath(), ...RUN_PGRAFT];

    await withCluster({ ...peersOverTls(directory), command }, async (cluster) => {
      const paths: string[] = [];
      const { raft } = cluster.node(3);
      await cluster.node(3).kill();

      // An impostor with a certificate from the default CAs takes over the address of node 3.
      const { host: hostname, port } = present(parseHostPort(raft), "the peer address");
      await using _impostor = Deno.serve({ hostname, port, ...certificate, onListen: () => {} }, (request) => {
        paths.push(new URL(request.url).pathname);
        return new Response(null, { status: 204 });
      });
      await until(
        () => paths.length > 0 || /not signed by a CA that this node trusts/.test(cluster.node(1).output()) || null,
        {
          what: "node 1 has connected to the impostor",
        },
      );
      assertEquals(paths, []);

      await until(async () => okValue(await cluster.node(1).client.put("a", "1")), { what: "there is a leader" });
      okValue(await cluster.node(1).client.request("PUT", "/v1/webhook", { url: `https://${raft}/hook` }));
      assertEquals(new Set(paths), new Set(["/hook"]));
    });
  }));

/** Long enough for a cluster to form, short enough to wait for its end. */
const SHORT_LIFE_MS = 15_000;

Deno.test("open streams survive the expiry of certificates, and renewed ones are loaded without a restart", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const shortLived = await issueAll(authority, "", { lifeMs: SHORT_LIFE_MS });
    // A certificate is valid through the last second of its validity period.
    const endsAtMs = Date.now() + SHORT_LIFE_MS + 1000;

    await withCluster(peersOverTls(directory), async (cluster) => {
      okValue(await cluster.node(1).client.put("a", "before"));
      await until(() => Date.now() > endsAtMs || null, { what: "the certificates have expired" });
      okValue(await cluster.node(2).client.put("a", "expired"));

      const restarted = cluster.node(3);
      await restarted.terminate();
      restarted.restart();
      await until(() => assertMatch(restarted.process().output(), /expired on[^]*code=api_listening/), {
        what: "a node starts with its expired certificate",
      });
      assert((await restarted.client.put("a", "rejected")).kind !== "ok");

      const renewed = await issueAll(authority, "new");
      for (const [index, files] of renewed.entries()) {
        await replaceFiles(files, present(shortLived[index], "the expired certificate"));
      }
      for (const node of cluster.nodes) {
        await until(() => /code=certificates_reloaded listener=peers/.test(node.output()) || null, {
          what: `node ${node.id} uses its renewed certificate`,
        });
      }
      okValue(await cluster.node(2).client.put("a", "renewed"));

      // After a restart, its streams can only use the renewed certificates.
      await cluster.node(3).kill();
      cluster.node(3).restart();
      await cluster.node(3).ready();
      okValue(await cluster.node(3).client.put("a", "again"));
    });
  }));
