/**
 * `pgraft router`: a router in a process of its own, which is not a member of the cluster. It gets its routes and
 * PostgreSQL's CA from the nodes' API. It listens from the start, and its clients wait until it has them.
 *
 * @module
 */
import { once } from "node:events";
import { join } from "node:path";
import {
  type Clock,
  type HostPort,
  messageOf,
  nullIf,
  pause,
  present,
  releaseFreedMemory,
  Scope,
  systemClock,
} from "../../../base/mod.ts";
import { readTls } from "../../../pg/instance/mod.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import { openNotifySocket, type ServiceNotifier, startServiceNotifier } from "../../platform/service_notifier.ts";
import { firstExpiry } from "../../platform/tls/chain.ts";
import type { RouterCertificates } from "../data_path/io/openssl.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import type { RouterSettings } from "../data_path/ipc/messages.ts";
import { RouterUnavailableError } from "../loop_requests.ts";
import { Router } from "../router.ts";
import { UNTESTED } from "../self_test/schemas.ts";
import { ApiCredentials } from "./api_credentials.ts";
import { writeRouterCertificate } from "./certificate.ts";
import { serveHealthChecks } from "./health.ts";
import type { KnownNodes } from "./node_directory.ts";
import { RemoteRoutes } from "./remote_routes.ts";
import { SecuredRoutes } from "./secured_routes.ts";
import { RouterStateFile } from "./state_file.ts";
import { openStoredPorts, type StoredPorts } from "./stored_ports.ts";

/** Options of {@linkcode runStandaloneRouter}. Files are given by their paths. */
export interface StandaloneRouterOptions {
  readonly settings: RouterSettings;
  /** The version of pgraft. */
  readonly version: string;
  /** The URLs of some nodes' APIs. */
  readonly apis: readonly string[];
  readonly tokenFile: string;
  /** The CA of the API's certificates; null for the system's. */
  readonly caFile: string | null;
  /** Where it remembers the nodes and their CA; null for nowhere. */
  readonly stateFile: string | null;
  /** The certificate that the router presents to clients; null for a self-signed one. */
  readonly tls: { readonly cert: string; readonly key: string } | null;
  /** Where it answers health checks; null for nowhere. */
  readonly health: HostPort | null;
  readonly drainTimeoutMs: number;
  /** Drains the router, and then stops it. */
  readonly signal: AbortSignal;
  /** Whether the signal is part of a restart, so that systemd keeps the ports open for the next process. */
  isRestarting(): boolean;
  /** Cuts the drain short. */
  readonly force: AbortSignal;
}

/** How often the files of the token and of the CAs are read again. */
const REREAD_MS = 5000;
/** The last part of a drain, in which sessions are terminated between transactions. */
const MAX_ENDING_MS = 30_000;
/** How long a restart may leave new clients in the backlog before this process exits. */
const MAX_HANDOVER_MS = 10_000;
/** How long a restart lets sessions end voluntarily. A client that has just logged in can still send its query. */
const HANDOVER_GRACE_MS = 1000;
const CLIENTS_POLL_MS = 100;
/** How long systemd waits for the process after the drain. */
const EXIT_MARGIN_MS = 30_000;
const HEALTH_RETRY_MS = 1000;
/** Applies until a node has sent the cluster's. */
const ASSUMED_ELECTION_TIMEOUT_MS = 1000;

const LOG = logger("router");

/**
 * Runs a router that is not a member of the cluster, until the signal aborts.
 *
 * @throws {Error} If a file can't be read, or it can't listen.
 */
export async function runStandaloneRouter(options: StandaloneRouterOptions): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const clock = systemClock();
  const env = Deno.env.toObject();
  const service = stack.use(startServiceNotifier({ env, pid: Deno.pid, clock, open: openNotifySocket }));
  const ports = service && stack.use(await openStoredPorts(options.settings, service, env));
  try {
    await serveClients(options, clock, { service, ports });
  } catch (error) {
    // The next start may fail in the same way. Clients would then hang in the backlog, and try no other host.
    ports?.stopListening();
    throw error;
  }
}

async function serveClients(options: StandaloneRouterOptions, clock: Clock, systemd: Systemd): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const stateFile = options.stateFile === null
    ? null
    : new RouterStateFile(options.stateFile, options.apis, await readSecretFile(options.tokenFile));
  const remembered = await stateFile?.read();
  const credentials = await ApiCredentials.read(options.tokenFile, options.caFile, remembered?.ca);
  const directory = await Deno.makeTempDir({ prefix: "pgraft-router-" });
  stack.defer(() => Deno.remove(directory, { recursive: true }));
  const certificates = await prepareCertificates(directory, options.tls);

  const standalone = stack.use(
    new StandaloneRouter(options, clock, { credentials, certificates, stateFile }, remembered?.nodes, systemd),
  );
  const { health } = options;
  if (health) {
    const serve = (): Promise<Disposable> => serveHealthChecks(health, clock, () => standalone.router);
    if (systemd.ports) stack.use(new Scope()).spawn((signal) => serveOnceBound(serve, clock, signal));
    else stack.use(await serve());
  }
  await standalone.run();
}

/** At boot, the service starts before the host has the health port's address. That must not keep clients out. */
async function serveOnceBound(serve: () => Promise<Disposable>, clock: Clock, signal: AbortSignal): Promise<void> {
  let wasLogged = false;
  while (!signal.aborted) {
    try {
      using _listener = await serve();
      if (!signal.aborted) await once(signal, "abort");
    } catch (error) {
      if (!wasLogged) {
        LOG.warning("router_health_listen_failed", "Could not listen for health checks, retrying", {
          reason: messageOf(error),
        });
      }
      wasLogged = true;
      await pause(clock, HEALTH_RETRY_MS, signal);
    }
  }
}

/** Both are null unless the router is a systemd service. */
interface Systemd {
  readonly service: ServiceNotifier | null;
  readonly ports: StoredPorts | null;
}

interface RouterFiles {
  readonly credentials: ApiCredentials;
  readonly certificates: RouterCertificates;
  readonly stateFile: RouterStateFile | null;
}

/** Connects a router to the nodes' API. It polls the nodes from its construction until it is disposed of. */
class StandaloneRouter {
  readonly #source: RemoteRoutes;
  readonly #routes: SecuredRoutes;
  #router: Router | null = null;

  constructor(
    private readonly options: StandaloneRouterOptions,
    private readonly clock: Clock,
    private readonly files: RouterFiles,
    known: KnownNodes | undefined,
    private readonly systemd: Systemd,
  ) {
    const { credentials } = files;
    this.#source = new RemoteRoutes({
      apis: options.apis,
      known,
      clock,
      authorities: () => credentials.caCerts,
      token: () => credentials.token,
      rereadToken: () => credentials.readToken(),
      report: () => this.#router?.report() ?? null,
      selfTest: () => this.#router?.selfTest ?? UNTESTED,
      unreachableStandbys: () => this.#router?.unreachableStandbys,
      describe: () => ({ release: options.version, sessions: this.#router?.clients ?? 0 }),
      query: (query) => present(this.#router, "a router that reports").query(query),
      onChange: () => this.#router?.refreshRoutes(),
    });
    this.#routes = new SecuredRoutes(this.#source, files.certificates.ca);
  }

  /** Null until it listens. */
  get router(): Router | null {
    return this.#router;
  }

  /** Serves clients until the signal aborts, and then drains them. */
  async run(): Promise<void> {
    await using router = await this.#start();
    // An unreachable cluster must block neither a boot nor a package manager.
    this.systemd.service?.ready(() => this.#source.latest ? "Listening" : "Listening, and waiting for routes");
    // The files are also reloaded during the drain, which can outlast a token.
    const drained = new AbortController();
    await Promise.all([
      this.#drainOnSignal(router).finally(() => drained.abort()),
      this.#keepReloadingFiles(drained.signal),
    ]);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#source[Symbol.asyncDispose]();
  }

  async #start(): Promise<Router> {
    const source = this.#source;
    this.#router = await Router.start({
      settings: () => this.options.settings,
      certificates: this.files.certificates,
      sockets: this.systemd.ports?.sockets,
      // The first routes bring the real rules.
      access: { hba: "", guarded: [] },
      electionTimeoutMs: () => source.latest?.electionTimeoutMs ?? ASSUMED_ELECTION_TIMEOUT_MS,
      clock: this.clock,
      source: this.#routes,
      onReport: () => source.sendReport(),
      selfTest: { intervalMs: () => source.selfTestIntervalMs, onChange: () => source.sendReport() },
    });
    releaseFreedMemory();
    source.sendReport();
    return this.#router;
  }

  async #drainOnSignal(router: Router): Promise<void> {
    const { signal, force, drainTimeoutMs } = this.options;
    if (!signal.aborted) await once(signal, "abort");
    const { service, ports } = this.systemd;
    service?.extendTimeout(drainTimeoutMs + EXIT_MARGIN_MS);
    service?.show("Draining");

    if (!ports || !this.options.isRestarting()) {
      ports?.stopListening();
      return await router.drain(drainTimeoutMs, force, gracePeriodMs(drainTimeoutMs));
    }

    // The next process starts only after this one has exited, so this one serves new clients for most of a long drain.
    const handoverMs = Math.min(drainTimeoutMs, MAX_HANDOVER_MS);
    await this.#waitUntilUnused(router, drainTimeoutMs - handoverMs);
    await router.drain(handoverMs, force, Math.min(HANDOVER_GRACE_MS, handoverMs / 2));
  }

  /** Resolves when the router has no client, at the timeout, or when the drain is cut short. */
  async #waitUntilUnused(router: Router, timeoutMs: number): Promise<void> {
    const { force } = this.options;
    const deadlineMs = this.clock.nowMs() + timeoutMs;
    while (!force.aborted && this.clock.nowMs() < deadlineMs) {
      const stats = await router.stats().catch(nullIf(RouterUnavailableError));
      if (stats === null || stats.threads.every((clients) => clients === 0)) return;
      await pause(this.clock, CLIENTS_POLL_MS, force);
    }
  }

  async #keepReloadingFiles(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.#reloadFiles();
      await this.#rememberCluster();
      await pause(this.clock, REREAD_MS, signal);
    }
    await this.#rememberCluster();
  }

  /** A router without a state file trusts only its CA file, because it would forget a new CA at its next start. */
  async #rememberCluster(): Promise<void> {
    const { credentials, stateFile } = this.files;
    // Without routes, it has learnt nothing.
    if (stateFile === null || this.#source.latest === null) return;
    const { authority } = this.#routes;
    if (authority !== null) credentials.followClusterCa(authority);
    await stateFile.save({ nodes: this.#source.knownNodes, ca: credentials.ca });
  }

  async #reloadFiles(): Promise<void> {
    await this.files.credentials.reload();
    await updateCertificateExpiry(this.#source, this.files.certificates.cert);
  }
}

/** How long a drain lets sessions end voluntarily: at least half of its timeout. */
function gracePeriodMs(drainTimeoutMs: number): number {
  return drainTimeoutMs - Math.min(MAX_ENDING_MS, drainTimeoutMs / 2);
}

/**
 * Generates a certificate, or checks that the operator's is usable. It also stands in for the cluster's CA, so that
 * the router can send an error over TLS before it has routes.
 */
async function prepareCertificates(
  directory: string,
  tls: StandaloneRouterOptions["tls"],
): Promise<RouterCertificates> {
  const ca = join(directory, "ca.crt");
  const files = tls ?? await writeRouterCertificate(directory);
  const { cert } = await readTls({ ...files, ca: files.cert });
  await Deno.writeTextFile(ca, cert, { mode: 0o600 });
  return { ...files, ca };
}

/** Lets the nodes warn before the certificate expires. That is only advice, so a failure must not stop the router. */
async function updateCertificateExpiry(source: RemoteRoutes, certFile: string): Promise<void> {
  try {
    const cert = await Deno.readTextFile(certFile);
    source.certificateExpiresAtMs = firstExpiry({ cert, ca: null })?.expiresAtMs;
  } catch (error) {
    logAtDebug("Could not read the expiry of the router's certificate")(error);
  }
}
