// Builds the release bundle and runs its programs. SIGUSR1 would open Deno's inspector, so each process must ignore it.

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

/** The bit of signal 10 in the masks of /proc/PID/status. */
const SIGUSR1_MASK = 1n << 9n;
const API_TOKEN = `pgraft_${"a".repeat(43)}`;

/** A new side module does not compile until it is listed here. A process also needs a step in the test below. */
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

/** An HTTPS server that passes on a CA's certificate, as anybody can, and rejects every other request. */
interface FakeApi extends AsyncDisposable {
  readonly url: string;
  /** The `authorization` headers that it has received. */
  readonly credentials: string[];
}

async function serveFakeApi(issuer: Authority, offered: Authority): Promise<FakeApi> {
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

/** Runs `inspect` on a backup worker that has reported that it is ready. */
async function inspectWorker<T>(folder: string, inspect: (worker: Deno.ChildProcess) => Promise<T>): Promise<T> {
  const worker = startScript(join(folder, "worker.js"), []);
  const writer = worker.stdin.getWriter();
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

Deno.test("every process of the bundle ignores SIGUSR1, and trusts only the pinned CA if there is one", async (t) => {
  await using folder = await stagingFolder();
  const bundle = join(folder.path, "bundle");
  await buildBundle(bundle);
  const pgraft = join(bundle, "pgraft");
  const PATH = `${join(Deno.execPath(), "..")}:${Deno.env.get("PATH")}`;
  const clusterCa = await makeAuthority(folder.path, "cluster");
  const publicCa = await makeAuthority(folder.path, "public");
  const tokenFile = join(folder.path, "token");
  await Deno.writeTextFile(tokenFile, API_TOKEN, { mode: 0o600 });

  for (const script of ["pgraft.js", "ctl/main.js"]) {
    await t.step(`${script} ignores SIGUSR1`, async () => {
      using listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
      const child = startScript(join(bundle, script), ["ctl", "--api", `127.0.0.1:${listener.addr.port}`, "status"]);
      using _request = await listener.accept();

      const isIgnored = await ignoresSigusr1(child).finally(() => killScript(child));

      assert(isIgnored);
    });
  }

  await t.step("worker.js ignores SIGUSR1", async () => {
    assert(await inspectWorker(bundle, ignoresSigusr1));
  });

  await t.step("worker.js is the OOM killer's first choice", async () => {
    const score = await inspectWorker(bundle, ({ pid }) => Deno.readTextFile(`/proc/${pid}/oom_score_adj`));

    assertEquals(score.trim(), "1000");
  });

  const routerInit = async (api: FakeApi, pinned: Authority | null): Promise<string[]> => {
    const caPin = pinned && caPinOf(await Deno.readTextFile(pinned.ca));
    const token = formatRouterToken({ apiToken: API_TOKEN, caPin, apis: [api.url] });
    return [pgraft, "router", "init", "--dir", join(folder.path, "router"), "--token", token];
  };
  const ctl = (api: FakeApi, pinned: Authority | null): string[] => {
    const caFlags = pinned ? ["--ca-file", pinned.ca] : [];
    return [pgraft, "ctl", "--api", api.url, "--token-file", tokenFile, ...caFlags, "status"];
  };

  for (const [name, commandOf] of Object.entries({ "router init": routerInit, ctl })) {
    await t.step(`${name} sends no token to a server with a public certificate if a CA is pinned`, async () => {
      await using impostor = await serveFakeApi(publicCa, clusterCa);

      for (const variables of defaultCaVariables(publicCa)) {
        await tryTool(await commandOf(impostor, clusterCa), { env: { PATH, ...variables } });
      }

      assertEquals(impostor.credentials, []);
    });

    await t.step(`${name} accepts a certificate of the pinned CA`, async () => {
      await using api = await serveFakeApi(clusterCa, clusterCa);

      await tryTool(await commandOf(api, clusterCa), { env: { PATH } });

      assertEquals(api.credentials[0], `Bearer ${API_TOKEN}`);
    });

    await t.step(`${name} accepts a public certificate if no CA is pinned`, async () => {
      for (const variables of defaultCaVariables(publicCa)) {
        await using api = await serveFakeApi(publicCa, publicCa);

        await tryTool(await commandOf(api, null), { env: { PATH, ...variables } });

        assertEquals(api.credentials[0], `Bearer ${API_TOKEN}`, JSON.stringify(variables));
      }
    });
  }

  await t.step("the router sends no token to a server with a public certificate if a CA is pinned", async () => {
    await using impostor = await serveFakeApi(publicCa, clusterCa);
    const ports = [`--read-write=127.0.0.1:${freePort()}`, `--read-only=127.0.0.1:${freePort()}`];
    const args = ["router", "--api", impostor.url, "--token-file", tokenFile, "--ca-file", clusterCa.ca, ...ports];

    const router = startScript(join(bundle, "pgraft.js"), args, { DENO_CERT: publicCa.ca });
    let log = "";
    for await (const bytes of router.stderr.values({ preventCancel: true })) {
      log += new TextDecoder().decode(bytes);
      if (log.includes(impostor.url) && log.includes("reason=")) break;
    }
    await killScript(router);

    assertEquals(impostor.credentials, []);
    assertStringIncludes(log, "UnknownIssuer");
  });
});
