/**
 * Tests TLS on the HTTP API of a single node, and `pgraft ctl` as its client. A test's steps share the node and run in
 * order. `until()` repeats a function until it no longer throws. `issue(name)` writes a certificate with the common
 * name `name`. The node's token file holds `FIRST_TOKEN` at first.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { once } from "node:events";
import { join } from "node:path";
import tls from "node:tls";
import { pathExists, present } from "../../../base/mod.ts";
import { freePort } from "../../kits/base/ports.ts";
import {
  type Authority,
  type CertificateFiles,
  makeAuthority,
  replaceFiles,
  withCertificates,
} from "../../kits/certificates/mod.ts";
import { chownToNodeUser, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";
import { tryTool } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";

const FIRST_TOKEN = "an-old-token-of-some-length";
const SECOND_TOKEN = "a-new-token-of-some-length";

const OK = 200;
const CREATED = 201;
const UNAUTHORIZED = 401;

const EXIT_FAILURE = 1;
/** For a wrong command line or configuration. */
const EXIT_USAGE = 2;

/** `ctl` retries a failed connection until its timeout, so this one is short. */
const QUICK_STATUS = ["--timeout", "1", "status"];

interface NodeOptions {
  readonly directory: string;
  readonly authority: Authority;
  /** The certificate that the API serves. */
  readonly certificate: CertificateFiles;
  /** If set, the API requires client certificates, and the test's client presents this one. */
  readonly clientCertificate?: CertificateFiles;
}

interface ApiNode {
  readonly port: number;
  /** The API's address, as `127.0.0.1:port`. */
  readonly api: string;
  /** A client that trusts the node's CA. */
  readonly client: Deno.HttpClient;
  /** The file from which the node reads its admin token. It starts with `FIRST_TOKEN`. */
  readonly tokenFile: string;
  /** A copy for `ctl`, because the node's own file belongs to the node's user. */
  readonly ctlTokenFile: string;
}

/** An open stream of the changes to all keys. */
interface Watch extends AsyncDisposable {
  hasSeen(key: string): boolean;
  hasEnded(): boolean;
}

Deno.test("an API with TLS", (t) =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const names = "IP:127.0.0.1";
    const certificate = await authority.issue("old", { names });

    await withApiNode({ directory, authority, certificate }, async (node) => {
      const trustCa = ["--ca-file", authority.ca];
      await using readTokenWatch = await watchKeys(node, await createReadToken(node));
      await using firstTokenWatch = await watchKeys(node, FIRST_TOKEN);

      await step(t, "accepts the token from its file", async () => {
        assertEquals(await putKey(node, "before", FIRST_TOKEN), OK);
      });

      await step(t, "serves its certificate", async () => {
        assertEquals(await servedCommonName(node, authority), "old");
      });

      await step(t, "is reached by ctl with the CA's certificate", async () => {
        await assertCtlSucceeds([...trustCa, "--token-file", node.ctlTokenFile, "--api", node.api, "status"]);
      });

      await step(t, "is not reached by ctl over plain HTTP", async () => {
        await assertCtlFails(["--api", node.api, ...QUICK_STATUS], /requires HTTPS; specify --ca-file/);
      });

      await step(t, "is not trusted by ctl without the CA's certificate", async () => {
        await assertCtlFails(
          ["--api", `https://${node.api}`, ...QUICK_STATUS],
          /the server certificate is not signed by a trusted CA; check --ca-file/,
        );
      });

      await step(t, "is not trusted by ctl under a name that its certificate lacks", async () => {
        await assertCtlFails(
          [...trustCa, "--api", `localhost:${node.port}`, ...QUICK_STATUS],
          /the server certificate does not match the host name/,
        );
      });

      await step(t, "serves a renewed certificate without a restart", async () => {
        await replaceFiles(await authority.issue("new", { names }), certificate);

        await until(async () => assertEquals(await servedCommonName(node, authority), "new"), {
          what: "new connections receive the new certificate",
        });
      });

      await step(t, "accepts only the new token once its token file has changed", async () => {
        await Deno.writeTextFile(node.tokenFile, SECOND_TOKEN);

        await until(async () => assertEquals(await putKey(node, "after", SECOND_TOKEN), OK), {
          what: "the new token is accepted",
        });
        assertEquals(await putKey(node, "never", FIRST_TOKEN), UNAUTHORIZED);
      });

      await step(t, "has kept the stream of another token open through both changes", async () => {
        await until(() => assert(readTokenWatch.hasSeen("after")), { what: "the stream has the latest write" });
      });

      await step(t, "has ended the stream of the replaced token before the next write", async () => {
        await until(() => assert(firstTokenWatch.hasEnded()), { what: "the stream has ended" });

        assert(!firstTokenWatch.hasSeen("after"));
      });
    });
  }));

Deno.test("with tls_verify_clients, ctl", (t) =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const certificate = await authority.issue("server", { purposes: "serverAuth" });
    const clientCertificate = await authority.issue("caller", { purposes: "clientAuth" });

    await withApiNode({ directory, authority, certificate, clientCertificate }, async (node) => {
      const connection = ["--ca-file", authority.ca, "--api", node.api];
      const cert = ["--cert-file", clientCertificate.cert];
      const key = ["--key-file", clientCertificate.key];

      await step(t, "succeeds with a client certificate and a token", async () => {
        await assertCtlSucceeds([...connection, ...cert, ...key, "status", "--token-file", node.ctlTokenFile]);
      });

      await step(t, "is unauthorized with a client certificate but no token", async () => {
        await assertCtlFails([...connection, ...cert, ...key, "status"], /\(unauthorized\)/);
      });

      await step(t, "cannot connect without a client certificate", async () => {
        // The failure may be a TLS alert, an EOF or a reset, so only the general message is checked.
        await assertCtlFails([...connection, ...QUICK_STATUS], /Could not connect to pgraft at/);
      });

      await step(t, "rejects a client certificate without its key", async () => {
        await assertCtlFails([...connection, ...cert, "status"], /must be specified together/, EXIT_USAGE);
      });
    });
  }));

Deno.test("a Raft certificate for another host", (t) =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const { cert, key } = await authority.issue("a", { names: "DNS:a" });
    const dataDirectory = join(directory, "data");
    const tlsFlags = [`--raft-tls-cert=${cert}`, `--raft-tls-key=${key}`, `--raft-tls-ca=${authority.ca}`];
    const serve = [...serveArgs(dataDirectory, freePort()), ...tlsFlags];
    // The node's Raft address is 127.0.0.1.
    const wrongHost = /raft\.tls_cert: the certificate in .* is for DNS:a/;

    await t.step("is rejected by serve --check", async () => {
      const { code, stdout, stderr } = await pgraft(...serve, "--check");

      assertMatch(stdout + stderr, wrongHost);
      assertEquals(code, EXIT_USAGE);
    });

    await t.step("is rejected by serve", async () => {
      const { code, stdout, stderr } = await pgraft(...serve);

      assertMatch(stdout + stderr, wrongHost);
      assertEquals(code, EXIT_FAILURE);
    });

    await t.step("has kept both from creating the data directory", async () => {
      assert(!await pathExists(dataDirectory));
    });
  }));

async function createClient({ authority, clientCertificate }: NodeOptions): Promise<Deno.HttpClient> {
  const caCerts = [await Deno.readTextFile(authority.ca)];
  if (!clientCertificate) return Deno.createHttpClient({ caCerts });
  const cert = await Deno.readTextFile(clientCertificate.cert);
  const key = await Deno.readTextFile(clientCertificate.key);
  return Deno.createHttpClient({ caCerts, cert, key });
}

/** Returns the arguments that serve a cluster of one node, without PostgreSQL. */
function serveArgs(dataDirectory: string, raftPort: number): string[] {
  return [
    "serve",
    "--node-id=1",
    `--node-data-dir=${dataDirectory}`,
    `--cluster-members=1@127.0.0.1:${raftPort}`,
    `--raft-listen=127.0.0.1:${raftPort}`,
    "--postgresql-managed=false",
  ];
}

/** Runs a function with a node that is ready, and whose API uses TLS. */
async function withApiNode(options: NodeOptions, run: (node: ApiNode) => Promise<void>): Promise<void> {
  const { directory, authority, certificate, clientCertificate } = options;
  const tokenFile = join(directory, "token");
  const ctlTokenFile = join(directory, "caller.token");
  for (const path of [tokenFile, ctlTokenFile]) await Deno.writeTextFile(path, FIRST_TOKEN, { mode: 0o600 });
  await chownToNodeUser(tokenFile);
  const port = freePort();
  const api = `127.0.0.1:${port}`;

  await using process = startProcess({
    name: "node",
    command: Deno.execPath(),
    args: [
      ...RUN_PGRAFT,
      ...serveArgs(join(directory, "data"), freePort()),
      `--api-listen=${api}`,
      `--api-tls-cert=${certificate.cert}`,
      `--api-tls-key=${certificate.key}`,
      `--api-tls-ca=${authority.ca}`,
      `--api-token-file=${tokenFile}`,
      ...clientCertificate ? ["--api-tls-verify-clients=true"] : [],
    ],
  });
  using client = await createClient(options);
  try {
    await until(async () => {
      const response = await fetch(`https://${api}/readyz`, { client });
      assert(response.ok, await response.text());
    }, { what: "the node is ready" });
    await run({ port, api, client, tokenFile, ctlTokenFile });
  } catch (error) {
    throw new Error(`It failed; the node wrote\n${process.output()}`, { cause: error });
  }
}

function pgraft(...args: string[]): ReturnType<typeof tryTool> {
  return tryTool([Deno.execPath(), ...RUN_PGRAFT, ...args]);
}

async function assertCtlSucceeds(args: readonly string[]): Promise<void> {
  const { code, stderr } = await pgraft("ctl", ...args);
  assertEquals(code, 0, stderr);
}

async function assertCtlFails(args: readonly string[], message: RegExp, exitCode = EXIT_FAILURE): Promise<void> {
  const { code, stderr } = await pgraft("ctl", ...args);
  assertEquals(code, exitCode, stderr);
  assertMatch(stderr, message);
}

/** Returns the common name of the certificate that a new connection receives. */
async function servedCommonName({ port }: ApiNode, authority: Authority): Promise<string> {
  const socket = tls.connect({ host: "127.0.0.1", port, ca: await Deno.readTextFile(authority.ca) });
  await once(socket, "secureConnect");
  const name = String(socket.getPeerCertificate().subject.CN);
  await once(socket.destroy(), "close");
  return name;
}

/** Writes a key, and returns the HTTP status. */
async function putKey({ api, client }: ApiNode, key: string, token: string): Promise<number> {
  const response = await fetch(`https://${api}/v1/kv/${key}`, {
    client,
    method: "PUT",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
    body: JSON.stringify({ value: "1" }),
  });
  await response.body?.cancel();
  return response.status;
}

/** Creates a token that is stored in the cluster, and so does not depend on the token file. */
async function createReadToken({ api, client }: ApiNode): Promise<string> {
  const response = await fetch(`https://${api}/v1/tokens`, {
    client,
    method: "POST",
    headers: { authorization: `Bearer ${FIRST_TOKEN}` },
    body: JSON.stringify({ name: "reader", permission: "read" }),
  });
  assertEquals(response.status, CREATED);
  return (await response.json()).token;
}

async function watchKeys({ api, client }: ApiNode, token: string): Promise<Watch> {
  const headers = { authorization: `Bearer ${token}` };
  const response = await fetch(`https://${api}/v1/watch?from=1`, { client, headers });
  assertEquals(response.status, OK);
  const reader = present(response.body, "a body").getReader();
  const decoder = new TextDecoder();
  let text = "";
  let hasEnded = false;
  const reading = (async () => {
    while (!hasEnded) {
      const { done, value } = await reader.read();
      text += decoder.decode(value, { stream: true });
      hasEnded = done;
    }
  })();
  return {
    hasSeen: (key) => text.includes(`"${key}"`),
    hasEnded: () => hasEnded,
    async [Symbol.asyncDispose](): Promise<void> {
      await reader.cancel();
      await reading;
    },
  };
}
