/**
 * `pgraft router`: a router in a process of its own, which is no member of the cluster. It gets its routes and
 * PostgreSQL's CA from the nodes' API, and starts to listen once it has them.
 *
 * @module
 */
import { join } from "node:path";
import {
  type HostPort,
  messageOf,
  nullIfSystemError,
  present,
  releaseFreedMemory,
  systemClock,
  Waker,
} from "../../../base/mod.ts";
import { readTls } from "../../../pg/instance/mod.ts";
import {
  type ClusterCa,
  generateCa,
  generateTlsKey,
  issueNodeCertificate,
} from "../../members/credentials/certificates.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { firstExpiry } from "../../platform/tls/verify.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import type { SentRoutes } from "../attached_routers.ts";
import type { RouterSettings } from "../data_path/ipc/messages.ts";
import { RemoteRoutes } from "./remote_routes.ts";
import { Router } from "../router.ts";
import { serveHealthChecks } from "./health.ts";

/** Options of {@linkcode runStandaloneRouter}. Files are given by their paths. */
export interface StandaloneRouterOptions {
  readonly settings: RouterSettings;
  /** The URLs of some nodes' APIs. */
  readonly apis: readonly string[];
  readonly tokenFile: string;
  /** The CA of the API's certificates; null for the system's. */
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

/** How often the files of the token and of the CAs are read again. */
const REREAD_MS = 5000;
/** The last part of a drain, in which sessions are terminated between transactions. */
const MAX_ENDING_MS = 30_000;
const LOG = logger("router");

/**
 * Writes a new key and certificate. Even without the cluster's CA, they suffice for `sslmode=require` and channel
 * binding.
 */
export async function writeRouterCertificate(
  directory: string,
  authority: ClusterCa = generateCa(),
): Promise<{ cert: string; key: string }> {
  const files = { cert: join(directory, "router.crt"), key: join(directory, "router.key") };
  const key = generateTlsKey();
  const node = { name: "pgraft router", hosts: [Deno.hostname(), "localhost", "127.0.0.1"], key };
  const certificate = issueNodeCertificate(authority, node, Date.now());
  await Deno.writeTextFile(files.key, key, { mode: 0o600 });
  await Deno.writeTextFile(files.cert, certificate.toString());
  return files;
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
  let isStopped = signal.aborted;
  // The loop below keeps reloading the files until the drain is over.
  signal.addEventListener("abort", async () => {
    const graceMs = drainTimeoutMs - Math.min(MAX_ENDING_MS, drainTimeoutMs / 2);
    await router?.drain(drainTimeoutMs, force, graceMs);
    isStopped = true;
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
      rereadToken: async () => {
        token = await readSecretFile(tokenFile);
        return token;
      },
      report: () => router?.report() ?? null,
      query: (query) => present(router, "a router that reports").query(query),
      onChange: () => {
        if (router) router.refreshRoutes();
        else waker.wake();
      },
    }),
  );

  const directory = await Deno.makeTempDir({ prefix: "pgraft-router-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const keyPair = tls ?? await writeRouterCertificate(directory);
  const files = { ...keyPair, ca: join(directory, "ca.crt") };
  // Fail at once if the operator's files are unusable.
  if (tls) await readTls({ ...tls, ca: tls.cert });
  if (health) stack.use(await serveHealthChecks(health, clock, () => router));

  /** Reads the files that the operator may replace. After a failure the previous values stay in use. */
  async function reloadFiles(): Promise<void> {
    token = await readSecretFile(tokenFile).catch((error) => {
      LOG.warning(`${messageOf(error)}; the token read before stays in use`);
      return token;
    });
    authorities = await readAuthorities().catch(nullIfSystemError) ?? authorities;
    await Deno.readTextFile(files.cert).then((cert) => {
      source.certificateExpiresAtMs = firstExpiry({ cert, ca: null })?.expiresAtMs;
    }).catch(logAtDebug("Could not read the expiry of the router's certificate"));
  }

  let writtenCa: string | null = null;
  /** Stores the cluster's CA where OpenSSL reads it, and starts the router with the first routes. */
  async function applyRoutes({ authority, access, electionTimeoutMs }: SentRoutes): Promise<void> {
    if (authority !== null && authority !== writtenCa) {
      await Deno.writeTextFile(files.ca, authority);
      writtenCa = authority;
    }
    if (router) return;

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

  while (!isStopped) {
    await reloadFiles();
    if (source.sent !== null) await applyRoutes(source.sent);
    await waker.sleep(REREAD_MS);
  }
}
