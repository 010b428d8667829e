// Builds the release bundle once, and checks two protections of its programs:
// - SIGUSR1 would open Deno's inspector, so each process must ignore it.
// - A client of the API that has a pinned CA must trust no other, or it could send its token to an impostor.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS, type SIDE_MODULES } from "../../../base/mod.ts";
import { readFrames, sendFrame, type WorkerReply } from "../../../server/backup/repository/worker_protocol.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import { caPinOf, formatRouterToken } from "../../../server/router/standalone/token.ts";
import { freePort } from "../../kits/base/ports.ts";
import { type Authority, makeAuthority } from "../../kits/certificates/mod.ts";
import { tryTool } from "../../kits/programs.ts";
import { buildBundle } from "../../../deploy/packaging/bundle.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";

/** The bit of SIGUSR1, which is signal 10, in the masks of /proc/PID/status. */
const SIGUSR1_MASK = 1n << 9n;
const MAX_OOM_SCORE = "1000";
/** Any token of the right format will do: 32 bytes, which are 43 characters in base64url. */
const API_TOKEN = `pgraft_${"a".repeat(43)}`;

/**
 * The bundle's scripts besides the main one. A new one fails to compile here until it is listed, as a reminder that a
 * process needs a step for SIGUSR1.
 */
const _SIDE_MODULE_KINDS = {
  "worker.js": "process",
  "router.js": "thread",
  "clone.js": "thread",
  "upgrade.js": "thread",
  "aws.js": "library",
} satisfies Record<keyof typeof SIDE_MODULES, string>;

/** The ways in which a CA becomes one of the defaults. The tests use such a CA in place of a public one. */
function defaultCaVariables({ ca }: Authority): Record<string, string>[] {
  return [{ DENO_TLS_CA_STORE: "system", SSL_CERT_FILE: ca }, { DENO_CERT: ca }, { NODE_EXTRA_CA_CERTS: ca }];
}

/** An HTTPS server that hands out a CA's certificate, as anybody can, and rejects every other request. */
interface FakeApi extends AsyncDisposable {
  readonly url: string;
  /** The `authorization` headers that it has received. */
  readonly credentials: string[];
}

/** Its own certificate is from `issuer`, and it claims that the cluster's CA is `offered`. */
async function serveFakeApi({ issuer, offered }: { issuer: Authority; offered: Authority }): Promise<FakeApi> {
  const files = await issuer.issue("api");
  const [cert, key] = [await Deno.readTextFile(files.cert), await Deno.readTextFile(files.key)];
  const certificate = await Deno.readTextFile(offered.ca);
  const credentials: string[] = [];
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, cert, key, onListen: () => {} }, (request) => {
    if (request.url.endsWith("/v1/ca")) return Response.json({ scheme: "https", certificate });
    credentials.push(request.headers.get("authorization") ?? "");
    return Response.json({ detail: "Rejected by the fake API" }, { status: 403 });
  });
  return { url: `https://127.0.0.1:${server.addr.port}`, credentials, [Symbol.asyncDispose]: () => server.shutdown() };
}

/** Starts a script of the bundle. An ignored signal is inherited, so SIGUSR1 is reset first. */
function startScript(script: string, args: readonly string[], env: Record<string, string> = {}): Deno.ChildProcess {
  return new Deno.Command("env", {
    args: ["--default-signal=USR1", Deno.execPath(), "run", ...BUNDLE_FLAGS, script, ...args],
    env,
    stdin: "piped",
    stdout: "piped",
    stderr: "piped",
  }).spawn();
}

async function killScript(child: Deno.ChildProcess): Promise<void> {
  child.kill("SIGKILL");
  await Promise.all([child.stdin.close(), child.stdout.cancel(), child.stderr.cancel(), child.status]);
}

async function ignoresSigusr1({ pid }: Deno.ChildProcess): Promise<boolean> {
  const status = await Deno.readTextFile(`/proc/${pid}/status`);
  const [, mask] = /^SigIgn:\s*(\w+)/m.exec(status) ?? [];
  return (BigInt(`0x${mask}`) & SIGUSR1_MASK) !== 0n;
}

/** Starts worker.js, which does the work of backups, and runs `inspect` once it has reported that it is ready. */
async function inspectWorker<T>(folder: string, inspect: (worker: Deno.ChildProcess) => Promise<T>): Promise<T> {
  const worker = startScript(join(folder, "worker.js"), []);
  const writer = worker.stdin.getWriter();
  // The worker reads no other setting before it is ready.
  const settings = { compress: true, workers: 1 } as NodeConfig["backup"];
  sendFrame(writer, { type: "open", name: folder, settings, logLevel: "error" });
  const replies = readFrames<WorkerReply>(worker.stdout);
  assertEquals((await replies.next()).value?.message.type, "ready");
  try {
    return await inspect(worker);
  } finally {
    await writer.close();
    await Promise.all([Array.fromAsync(replies), worker.stderr.cancel(), worker.status]);
  }
}

async function testProcesses(t: Deno.TestContext, bundle: string): Promise<void> {
  for (const script of ["pgraft.js", "ctl/main.js"]) {
    await t.step(`${script} ignores SIGUSR1`, async () => {
      // This API never responds. Once the request arrives, the process has finished starting, and waits.
      using api = Deno.listen({ hostname: "127.0.0.1", port: 0 });
      const child = startScript(join(bundle, script), ["ctl", "--api", `127.0.0.1:${api.addr.port}`, "status"]);
      using _request = await api.accept();

      const isIgnored = await ignoresSigusr1(child).finally(() => killScript(child));

      assert(isIgnored);
    });
  }

  await t.step("worker.js ignores SIGUSR1", async () => {
    assert(await inspectWorker(bundle, ignoresSigusr1));
  });

  await t.step("worker.js is the OOM killer's first choice", async () => {
    const score = await inspectWorker(bundle, ({ pid }) => Deno.readTextFile(`/proc/${pid}/oom_score_adj`));

    assertEquals(score.trim(), MAX_OOM_SCORE);
  });
}

/** The files that the clients of the API need. */
interface ClientFiles {
  readonly folder: string;
  readonly bundle: string;
  readonly tokenFile: string;
  readonly clusterCa: Authority;
  readonly publicCa: Authority;
}

/** Returns the arguments of a command that sends API_TOKEN to the API, with or without a pinned CA. */
type ClientArgs = (files: ClientFiles, api: FakeApi, pinned: Authority | null) => string[] | Promise<string[]>;

const routerInitArgs: ClientArgs = async ({ folder }, api, pinned) => {
  const caPin = pinned && caPinOf(await Deno.readTextFile(pinned.ca));
  const token = formatRouterToken({ apiToken: API_TOKEN, caPin, apis: [api.url] });
  return ["router", "init", "--dir", join(folder, "router"), "--token", token];
};

const ctlArgs: ClientArgs = ({ tokenFile }, api, pinned) => {
  const caFlags = pinned ? ["--ca-file", pinned.ca] : [];
  return ["ctl", "--api", api.url, "--token-file", tokenFile, ...caFlags, "status"];
};

async function testPinning(t: Deno.TestContext, files: ClientFiles, name: string, argsOf: ClientArgs): Promise<void> {
  const { bundle, clusterCa, publicCa } = files;
  const runClient = async (api: FakeApi, options: { pinned: Authority | null; env?: object }): Promise<void> => {
    const PATH = `${join(Deno.execPath(), "..")}:${Deno.env.get("PATH")}`;
    const args = await argsOf(files, api, options.pinned);
    // The command fails in any case, as the fake API rejects it. What counts is whether it has sent the token.
    await tryTool([join(bundle, "pgraft"), ...args], { env: { PATH, ...options.env } });
  };

  await t.step(`${name} sends no token to a server with a public certificate if a CA is pinned`, async () => {
    await using impostor = await serveFakeApi({ issuer: publicCa, offered: clusterCa });

    for (const env of defaultCaVariables(publicCa)) await runClient(impostor, { pinned: clusterCa, env });

    assertEquals(impostor.credentials, []);
  });

  await t.step(`${name} accepts a certificate of the pinned CA`, async () => {
    await using api = await serveFakeApi({ issuer: clusterCa, offered: clusterCa });

    await runClient(api, { pinned: clusterCa });

    assertEquals(api.credentials[0], `Bearer ${API_TOKEN}`);
  });

  await t.step(`${name} accepts a public certificate if no CA is pinned`, async () => {
    for (const env of defaultCaVariables(publicCa)) {
      await using api = await serveFakeApi({ issuer: publicCa, offered: publicCa });

      await runClient(api, { pinned: null, env });

      assertEquals(api.credentials[0], `Bearer ${API_TOKEN}`, JSON.stringify(env));
    }
  });
}

/** Runs a standalone router that pins the cluster's CA until it logs why it cannot use the API, and returns its log. */
async function runRouterUntilFailure(files: ClientFiles, api: FakeApi): Promise<string> {
  const { bundle, tokenFile, clusterCa, publicCa } = files;
  const ports = [`--read-write=127.0.0.1:${freePort()}`, `--read-only=127.0.0.1:${freePort()}`];
  const args = ["router", "--api", api.url, "--token-file", tokenFile, "--ca-file", clusterCa.ca, ...ports];
  const router = startScript(join(bundle, "pgraft.js"), args, { DENO_CERT: publicCa.ca });

  let log = "";
  for await (const bytes of router.stderr.values({ preventCancel: true })) {
    log += new TextDecoder().decode(bytes);
    if (log.includes(api.url) && log.includes("reason=")) break;
  }
  await killScript(router);
  return log;
}

Deno.test("in the release bundle,", async (t) => {
  await using staging = await stagingFolder();
  const files: ClientFiles = {
    folder: staging.path,
    bundle: join(staging.path, "bundle"),
    tokenFile: join(staging.path, "token"),
    clusterCa: await makeAuthority(staging.path, "cluster"),
    publicCa: await makeAuthority(staging.path, "public"),
  };
  await buildBundle(files.bundle);
  await Deno.writeTextFile(files.tokenFile, API_TOKEN, { mode: 0o600 });

  await testProcesses(t, files.bundle);
  await testPinning(t, files, "router init", routerInitArgs);
  await testPinning(t, files, "ctl", ctlArgs);

  await t.step("the router sends no token to a server with a public certificate if a CA is pinned", async () => {
    await using impostor = await serveFakeApi({ issuer: files.publicCa, offered: files.clusterCa });

    const log = await runRouterUntilFailure(files, impostor);

    assertEquals(impostor.credentials, []);
    assertStringIncludes(log, "UnknownIssuer");
  });
});
