import { join } from "node:path";
import { type HostPort, messageOf, present, releaseFreedMemory, systemClock, Waker } from "../../base/mod.ts";
import { readTls } from "../../pg/instance/mod.ts";
import {
  type ClusterAuthority,
  generateAuthority,
  generateTlsKey,
  issueNodeCertificate,
} from "../members/certificates.ts";
import { readSecretFile } from "../platform/config/secret_file.ts";
import { HTTP_LISTENER_LIMITS } from "../platform/http/connection_table.ts";
import { listenHttp1 } from "../platform/http/http1.ts";
import { firstExpiry } from "../platform/tls/verify.ts";
import { logAtDebug, logger } from "../platform/observe/logger.ts";
import { MetricRegistry, METRICS_CONTENT_TYPE } from "../platform/observe/metrics.ts";
import type { RouterSettings } from "./data_path/loop/messages.ts";
import { defineRouterMetrics } from "./metrics.ts";
import { RemoteRoutes } from "./remote_routes.ts";
import { Router } from "./router.ts";

/** Options of {@linkcode runStandaloneRouter}. Files are given by their paths. */
export interface StandaloneRouterOptions {
  readonly settings: RouterSettings;
  /** The URLs of some nodes' APIs. */
  readonly apis: readonly string[];
  readonly tokenFile: string;
  /** The authority of the API's certificates; null for the system's. */
  readonly caFile: string | null;
  /** The certificate that the router presents to clients; null for a self-signed one. */
  readonly tls: { readonly cert: string; readonly key: string } | null;
  /** Where it answers health checks; null for nowhere. */
  readonly health: HostPort | null;
  readonly drainTimeoutMs: number;
  /** Drains the router, and then stops it. */
  readonly signal: AbortSignal;
  /** Cuts the drain short. */
  readonly force: AbortSignal;
}

/** How often the files of the token and of the authorities are read again. */
const REREAD_MS = 5000;
/** The last part of a drain, in which sessions are terminated between transactions. */
const MAX_ENDING_MS = 30_000;
/** Nobody shows a credential there, so half of these can be open. */
const MAX_HEALTH_CONNECTIONS = 256;
const LOG = logger("router");

/** Without the cluster's authority, the certificate is still enough for `sslmode=require` and for channel binding. */
export async function writeRouterCertificate(
  directory: string,
  authority: ClusterAuthority = generateAuthority(),
): Promise<{ cert: string; key: string }> {
  const files = { cert: join(directory, "router.crt"), key: join(directory, "router.key") };
  const key = generateTlsKey();
  const node = { name: "pgraft router", hosts: [Deno.hostname(), "localhost", "127.0.0.1"], key };
  const certificate = issueNodeCertificate(authority, node, Date.now());
  await Deno.writeTextFile(files.key, key, { mode: 0o600 });
  await Deno.writeTextFile(files.cert, certificate.toString());
  return files;
}

async function answerHealthCheck(router: Router | null, { url }: Pick<Request, "url">): Promise<Response> {
  const answer = (key: string, isWell: boolean) => Response.json({ [key]: isWell }, { status: isWell ? 200 : 503 });
  switch (new URL(url).pathname) {
    case "/livez":
      return answer("live", !router?.isHung);
    case "/readyz":
      return answer("ready", !!await router?.isReady());
    case "/metrics": {
      const stats = await router?.stats().catch(() => null);
      if (!stats) return answer("ready", false);
      const collectors = new MetricRegistry();
      defineRouterMetrics(collectors, () => stats);
      return new Response(collectors.render(), { headers: { "content-type": METRICS_CONTENT_TYPE } });
    }
    default:
      return new Response(null, { status: 404 });
  }
}

/**
 * Runs a router that is no member of the cluster, until the signal aborts.
 *
 * @throws {Error} If a file can't be read, or it can't listen.
 */
export async function runStandaloneRouter(
  { settings, apis, tokenFile, caFile, tls, health, drainTimeoutMs, signal, force }: StandaloneRouterOptions,
): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const clock = systemClock();
  const waker = new Waker(clock);
  let router: Router | null = null;
  let isOver = signal.aborted;
  // The files are still followed during the drain.
  signal.addEventListener("abort", async () => {
    const graceMs = drainTimeoutMs - Math.min(MAX_ENDING_MS, drainTimeoutMs / 2);
    await router?.drain(drainTimeoutMs, force, graceMs);
    isOver = true;
    waker.wake();
  });
  let token = await readSecretFile(tokenFile);
  const readAuthorities = async (): Promise<string[]> => caFile ? [await Deno.readTextFile(caFile)] : [];
  let authorities = await readAuthorities();
  const source = stack.use(
    new RemoteRoutes({
      apis,
      clock,
      authorities: () => authorities,
      token: () => token,
      rereadToken: async () => token = await readSecretFile(tokenFile),
      report: () => router?.report() ?? null,
      query: (query) => present(router, "a router that reports").query(query),
      onChange: () => router ? router.refreshRoutes() : waker.wake(),
    }),
  );
  const directory = await Deno.makeTempDir({ prefix: "pgraft-router-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const files = { ...tls ?? await writeRouterCertificate(directory), ca: join(directory, "ca.crt") };
  if (tls) await readTls({ ...tls, ca: tls.cert });
  if (health) {
    const limits = { ...HTTP_LISTENER_LIMITS, maxConnections: MAX_HEALTH_CONNECTIONS };
    const listener = await listenHttp1({
      where: health,
      limits,
      clock,
      handler: (request) => answerHealthCheck(router, request),
    });
    stack.defer(() => listener.close());
  }
  for (let written: string | null = null; !isOver; await waker.sleep(REREAD_MS)) {
    token = await readSecretFile(tokenFile).catch((error) => {
      LOG.warning(`${messageOf(error)}; the token read before stays in use`);
      return token;
    });
    authorities = await readAuthorities().catch(() => authorities);
    await Deno.readTextFile(files.cert).then((cert) => {
      source.certificateExpiresAtMs = firstExpiry({ cert, ca: null })?.expiresAtMs;
    }).catch(logAtDebug("Could not read the expiry of the router's certificate"));
    if (source.sent === null) continue;
    const { authority, access, electionTimeoutMs } = source.sent;
    if (authority !== null && authority !== written) await Deno.writeTextFile(files.ca, written = authority);
    if (router) continue;
    router = stack.use(
      await Router.start({
        settings: () => settings,
        certificates: authority === null ? null : files,
        access,
        electionTimeoutMs,
        clock,
        source,
        onReport: () => source.sendReport(),
      }),
    );
    releaseFreedMemory();
    source.sendReport();
  }
}
