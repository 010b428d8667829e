/**
 * Tests TLS on a node's HTTP API, and `ctl` as its client.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import tls from "node:tls";
import { present } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { makeAuthority, replaceFiles, withCertificates } from "../../kits/certificates/mod.ts";
import { chownToNodeUser, type ManagedProcess, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";

interface ApiNode {
  readonly api: string;
  readonly process: ManagedProcess;
  readonly directory: string;
}

/** Runs a node alone whose API is configured by `flags`. */
async function withApiNode(
  directory: string,
  flags: readonly string[],
  run: (node: ApiNode) => Promise<void>,
): Promise<void> {
  const [raft = 0, port = 0] = allocatePorts(2);
  const api = `127.0.0.1:${port}`;
  const node = startProcess({
    name: "node",
    command: Deno.execPath(),
    args: [
      ...[...RUN_PGRAFT, "serve", "--node-id=1"],
      `--node-data-dir=${join(directory, "data")}`,
      `--cluster-members=1@127.0.0.1:${raft}`,
      `--raft-listen=127.0.0.1:${raft}`,
      `--api-listen=${api}`,
      "--postgresql-managed=false",
      ...flags,
    ],
  });
  try {
    await run({ api, process: node, directory });
  } catch (error) {
    throw new Error(`It failed; the node wrote\n${node.output()}`, { cause: error });
  } finally {
    await node.kill();
  }
}

interface CommandResult {
  readonly code: number;
  readonly out: string;
  readonly err: string;
}

async function ctl(args: readonly string[]): Promise<CommandResult> {
  const { code, stdout, stderr } = await new Deno.Command(Deno.execPath(), {
    args: [...RUN_PGRAFT, "ctl", ...args],
    stdin: "null",
  }).output();
  const decoder = new TextDecoder();
  return { code, out: decoder.decode(stdout), err: decoder.decode(stderr) };
}

async function untilReady({ api }: ApiNode, client: Deno.HttpClient): Promise<void> {
  await until(async () => {
    try {
      const response = await fetch(`https://${api}/readyz`, { client });
      await response.body?.cancel();
      return response.ok || null;
    } catch {
      return null;
    }
  }, { what: "the node is ready" });
}

/** Returns the common name of the certificate that a new connection receives. */
async function servedCommonName({ api }: ApiNode, ca: string): Promise<string> {
  const [host = "", port = ""] = api.split(":");
  const { promise, resolve, reject } = Promise.withResolvers<string>();
  const socket = tls.connect({ host, port: Number(port), ca }, () => {
    resolve(String(socket.getPeerCertificate().subject.CN));
    socket.destroy();
  });
  socket.on("error", reject);
  const closed = new Promise<void>((done) => socket.once("close", done));
  const name = await promise;
  await closed;
  return name;
}

/** Follows the keys of a node over one connection, from now until it is cancelled. */
async function watchKeys(
  { api }: ApiNode,
  token: string,
  client: Deno.HttpClient,
): Promise<{ text(): string; hasEnded(): boolean; stop(): Promise<void> }> {
  const response = await fetch(`https://${api}/v1/watch?from=1`, {
    client,
    headers: { authorization: `Bearer ${token}` },
  });
  assertEquals(response.status, 200);
  const reader = present(response.body, "a body").getReader();
  const decoder = new TextDecoder();
  let text = "";
  let hasEnded = false;
  const reading = (async () => {
    while (true) {
      const { done, value } = await reader.read();
      hasEnded = done;
      if (done) return;
      text += decoder.decode(value, { stream: true });
    }
  })();
  return {
    text: () => text,
    hasEnded: () => hasEnded,
    stop: async () => {
      await reader.cancel();
      await reading;
    },
  };
}

async function putKey({ api }: ApiNode, key: string, token: string, client: Deno.HttpClient): Promise<number> {
  const response = await fetch(`https://${api}/v1/kv/${key}`, {
    client,
    method: "PUT",
    headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
    body: JSON.stringify({ value: "1" }),
  });
  await response.body?.cancel();
  return response.status;
}

const OLD_TOKEN = "an-old-token-of-some-length";
const NEW_TOKEN = "a-new-token-of-some-length";

Deno.test("the API reloads its certificate and token, and ends only the streams of the replaced token", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const names = "IP:127.0.0.1";
    const certificate = await authority.issue("old", { names });
    const tokenFile = join(directory, "token");
    await Deno.writeTextFile(tokenFile, OLD_TOKEN, { mode: 0o600 });
    await chownToNodeUser(tokenFile);
    const ca = await Deno.readTextFile(authority.ca);

    await withApiNode(directory, [
      `--api-tls-cert=${certificate.cert}`,
      `--api-tls-key=${certificate.key}`,
      `--api-tls-ca=${authority.ca}`,
      `--api-token-file=${tokenFile}`,
    ], async (node) => {
      using client = Deno.createHttpClient({ caCerts: [ca] });
      await untilReady(node, client);

      const created = await fetch(`https://${node.api}/v1/tokens`, {
        client,
        method: "POST",
        headers: { authorization: `Bearer ${OLD_TOKEN}` },
        body: JSON.stringify({ name: "reader", permission: "read" }),
      });
      assertEquals(created.status, 201);
      const { token: readToken } = await created.json();
      const readerWatch = await watchKeys(node, readToken, client);
      const oldTokenWatch = await watchKeys(node, OLD_TOKEN, client);

      assertEquals(await putKey(node, "before", OLD_TOKEN, client), 200);
      assertEquals(await servedCommonName(node, ca), "old");
      await assertCtlSpeaksTls(node, authority.ca, await writeCallerToken(node));

      await Deno.writeTextFile(tokenFile, NEW_TOKEN);
      await replaceFiles(await authority.issue("new", { names }), certificate);
      await until(async () => await servedCommonName(node, ca) === "new" || null, {
        what: "new connections receive the new certificate",
      });
      await until(async () => await putKey(node, "after", NEW_TOKEN, client) === 200 || null, {
        what: "the new token is accepted",
      });

      assertEquals(await putKey(node, "never", OLD_TOKEN, client), 401);
      await until(() => /"after"/.test(readerWatch.text()) || null, {
        what: "the stream of the other token continues",
      });
      await until(() => oldTokenWatch.hasEnded() || /"after"/.test(oldTokenWatch.text()) || null, {
        what: "the replaced token's stream has ended, or has received the write",
      });
      await Promise.all([readerWatch.stop(), oldTokenWatch.stop()]);
      assertEquals(/"after"/.test(oldTokenWatch.text()), false, "the replaced token still receives changes");
    });
  }));

/** Writes a token file for ctl, because the node's own file belongs to the node's user. */
async function writeCallerToken({ directory }: ApiNode): Promise<string> {
  const path = join(directory, "caller.token");
  await Deno.writeTextFile(path, OLD_TOKEN, { mode: 0o600 });
  return path;
}

async function assertCtlSpeaksTls({ api }: ApiNode, ca: string, tokenFile: string): Promise<void> {
  const trusted = await ctl(["--ca-file", ca, "--token-file", tokenFile, "--api", api, "status"]);
  assertEquals(trusted.code, 0, trusted.err);
  const port = api.split(":")[1];
  const statusArgs = ["--timeout", "1", "status"];
  const failures: [args: string[], message: RegExp][] = [
    [["--api", api], /requires HTTPS; specify --ca-file/],
    [["--api", `https://${api}`], /the server certificate is not signed by a trusted CA; check --ca-file/],
    [
      ["--ca-file", ca, "--api", `localhost:${port}`],
      /the server certificate does not match the host name/,
    ],
  ];
  for (const [args, message] of failures) {
    const { code, err } = await ctl([...args, ...statusArgs]);
    assertEquals(code, 1);
    assertMatch(err, message);
  }
}

Deno.test("with tls_verify_clients, the API requires both a client certificate and a token", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const certificate = await authority.issue("server", { purposes: "serverAuth" });
    const caller = await authority.issue("caller", { purposes: "clientAuth" });
    const tokenFile = join(directory, "token");
    await Deno.writeTextFile(tokenFile, OLD_TOKEN, { mode: 0o600 });
    await chownToNodeUser(tokenFile);

    await withApiNode(directory, [
      `--api-tls-cert=${certificate.cert}`,
      `--api-tls-key=${certificate.key}`,
      `--api-tls-ca=${authority.ca}`,
      "--api-tls-verify-clients=true",
      `--api-token-file=${tokenFile}`,
    ], async (node) => {
      using client = Deno.createHttpClient({
        caCerts: [await Deno.readTextFile(authority.ca)],
        cert: await Deno.readTextFile(caller.cert),
        key: await Deno.readTextFile(caller.key),
      });
      await untilReady(node, client);
      const connection = ["--ca-file", authority.ca, "--api", node.api];
      const clientCertificate = ["--cert-file", caller.cert, "--key-file", caller.key];
      const args = [...connection, ...clientCertificate, "status"];

      const authorized = await ctl([...args, "--token-file", await writeCallerToken(node)]);
      assertEquals(authorized.code, 0, authorized.err);

      // A certificate does not replace the token.
      const withoutToken = await ctl(args);
      assertEquals(withoutToken.code, 1);
      assertMatch(withoutToken.err, /\(unauthorized\)/);

      const withoutCertificate = await ctl([...connection, "--timeout", "1", "status"]);
      assertEquals(withoutCertificate.code, 1);
      // The failure may be a TLS alert, an EOF or a reset, so only the general message is checked.
      assertMatch(withoutCertificate.err, /Could not connect to pgraft at/);

      const withoutKey = await ctl([...connection, "--cert-file", caller.cert, "status"]);
      assertEquals(withoutKey.code, 2);
      assertMatch(withoutKey.err, /must be specified together/);
    });
  }));

Deno.test("serve and serve --check reject a certificate for another host, and create no data directory", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const { cert, key } = await authority.issue("a", { names: "DNS:a" });
    const data = join(directory, "data");
    const args = [
      ...["serve", "--node-id=1", `--node-data-dir=${data}`],
      "--cluster-members=1@127.0.0.1:7400",
      ...["--raft-listen=127.0.0.1:7400", "--postgresql-managed=false"],
      ...[`--raft-tls-cert=${cert}`, `--raft-tls-key=${key}`],
      `--raft-tls-ca=${authority.ca}`,
    ];

    for (const [extraArgs, code] of [[["--check"], 2], [[], 1]] as const) {
      const result = await new Deno.Command(Deno.execPath(), {
        args: [...RUN_PGRAFT, ...args, ...extraArgs],
        stdin: "null",
      })
        .output();
      const text = new TextDecoder().decode(result.stdout) + new TextDecoder().decode(result.stderr);
      assertEquals(result.code, code, text);
      assertMatch(text, /raft\.tls_cert: the certificate in .* is for DNS:a/);
    }

    const hasDataDirectory = await Deno.stat(data).then(() => true, () => false);
    assert(!hasDataDirectory);
  }));
