/**
 * Measures this node's disks, certificates and PostgreSQL. There are three levels of detail: `refresh` for a metrics
 * scrape, `vitals` for the health rules, and `examine` for the doctor.
 *
 * An error in a query does not fail a measurement. It is returned in `failure`, and becomes a finding.
 *
 * @module
 */
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { isLoopback, messageOf, openFileLimit, readCpuGroup, shareResult, withTimeout } from "../../../base/mod.ts";
import { tlsPaths } from "../../../pg/instance/mod.ts";
import { ExtensionWatch } from "../../catalog/extensions.ts";
import type { Ha } from "../../ha/ha.ts";
import { jsonQueryOf } from "../../ha/postgres/inspect.ts";
import { measureMachine } from "../../ha/postgres/resources.ts";
import type { Members } from "../../members/members.ts";
import { configValue, type NodeConfig } from "../../platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../../platform/config/setting_names.ts";
import { defineListenerMetrics } from "../../platform/node_metrics.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { type CertificateExpiry, firstExpiry } from "../../platform/tls/verify.ts";
import type { Routing } from "../../router/service.ts";
import {
  type CertificateFacts,
  type CommitCounters,
  commitRateBetween,
  type Disk,
  type Examination,
  type Measured,
  type Vitals,
} from "./facts.ts";
import { probeLinks } from "./links.ts";
import { MEASURE_TIMEOUT_MS, Measurement } from "./measurement.ts";
import { CERTIFICATE_GAUGE, GAUGES } from "./metrics.ts";
import { CHART_INTERVAL_MS } from "./monitor.ts";
import type { ServerFacts } from "./server_facts.ts";
import { queryLocks, queryServer, queryWeakCommits } from "./server_queries.ts";
import { SubscriptionWatch } from "./subscriptions.ts";

/** How long vitals are reused: long enough for all polls of one sample, but not for the next sample. */
const SHARED_MS = 0.8 * CHART_INTERVAL_MS;
/** How long the doctor waits for the scan of extensions. After that it shows the previous scan's result. */
const EXTENSIONS_TIMEOUT_MS = 2000;

/** Takes measurements on demand. It has no timer of its own. */
export class Meter {
  /** Returns the periodic measurement. Callers within one sampling interval share it. */
  readonly vitals: () => Promise<Vitals>;
  readonly #ha: Ha;
  readonly #disks: readonly (Omit<Disk, "usage"> & { usage: Measurement<Disk["usage"]> })[];
  readonly #server: Measurement<ServerFacts>;
  readonly #serverExpiry: Measurement<CertificateExpiry>;
  readonly #extensions: ExtensionWatch;
  readonly #subscriptions = new SubscriptionWatch();
  /** The commit counters from the latest query. */
  #counters: CommitCounters | null = null;
  /** The counters at the previous `vitals`, from which the commit rate is computed. */
  #previousCounters: CommitCounters | null = null;
  /** The cgroup's count of throttled periods, and when it last increased. */
  #throttled = { periods: 0, atMs: -Infinity };

  constructor(private readonly members: Members, private readonly routing: Routing) {
    this.#ha = members.ha;
    const { node } = members.ha;
    const { clock, config, metrics: { collectors } } = node;
    this.#disks = Object.entries(directoriesOf(config)).map(([directory, path]) => ({
      directory,
      path,
      usage: new Measurement(clock, () => measureDisk(path)),
    }));
    this.#server = new Measurement(clock, () => this.#queryServer());
    this.#extensions = new ExtensionWatch(this.#ha);
    this.#serverExpiry = new Measurement(clock, () => this.#readServerExpiry());
    this.vitals = shareResult(() => this.#measureVitals(), { nowMs: () => clock.nowMs(), forMs: SHARED_MS });
    collectors.read(
      () => ({ disks: this.#diskUsage(), isRaftDiskFull: node.isDiskFull, server: this.#server.value }),
      GAUGES,
    );
    defineListenerMetrics(collectors, () => [
      { name: "api", stats: node.apiStats() },
      { name: "peers", stats: node.peers.listenerStats() },
    ]);
    collectors.read(() => this.#certificates(), [CERTIFICATE_GAUGE]);
  }

  /** Measures what the metrics show. Never rejects. */
  async refresh(): Promise<void> {
    await Promise.all([this.#refreshFiles(), this.#server.refresh()]);
  }

  /** Null unless PostgreSQL is running and responds in time. */
  async serverFacts(): Promise<ServerFacts | null> {
    await this.#server.refresh();
    return this.#server.value;
  }

  /** Collects everything that the doctor needs from this node. */
  async examine(): Promise<Examination> {
    const { node: { config, clock, version }, local } = this.#ha;
    const [links, host, database] = await Promise.all([
      probeLinks(this.members),
      this.#measureHost(),
      this.#examineDatabase(),
      withTimeout(this.#extensions.refresh(), { clock, timeoutMs: EXTENSIONS_TIMEOUT_MS }),
    ]);

    const { os, arch } = Deno.build;
    return {
      version,
      system: `${os} ${Deno.osRelease()} ${arch}, ${navigator.hardwareConcurrency} processors`,
      settings: formatSettings(config),
      maxOpenFiles: Number.isFinite(openFileLimit()) ? openFileLimit() : null,
      machine: local && await measureMachine(config, local.binaries),
      withoutTls: sectionsWithoutTls(config),
      links,
      weakCommits: [],
      ...host,
      ...database,
      ...this.#backgroundResults(),
    };
  }

  /** Measures what the findings need. */
  async measure(): Promise<Measured> {
    const [host, server] = await Promise.all([this.#measureHost(), this.serverFacts()]);
    if (server) this.#extensions.tick();
    const measured = { ...host, server, failure: this.#server.failure, ...this.#backgroundResults() };
    if (!server?.mayWaitForLock) return measured;

    try {
      // pg_locks can be large, so it is read on a separate connection.
      return { ...measured, locks: await this.#ha.inspect(queryLocks) };
    } catch (error) {
      return { ...measured, failure: messageOf(error) };
    }
  }

  async #examineDatabase(): Promise<Partial<Examination>> {
    const { local, agent, inspect } = this.#ha;
    if (!local) return {};
    try {
      return await inspect(async (query) => {
        const server = await queryServer(query, local.binaries.major, agent.databases.failures);
        const locks = server.mayWaitForLock ? await queryLocks(query) : null;
        return { server, locks, weakCommits: await queryWeakCommits(query) };
      });
    } catch (error) {
      return { failure: messageOf(error) };
    }
  }

  /** The latest results of the checks that span several measurements. */
  #backgroundResults(): Pick<Measured, "lackingExtensions" | "failedDatabases" | "failingSubscriptions"> {
    return {
      lackingExtensions: this.#extensions.lacking,
      failedDatabases: this.#ha.agent.databases.failures,
      failingSubscriptions: this.#subscriptions.failing,
    };
  }

  async #measureVitals(): Promise<Vitals> {
    const [measured, router] = await Promise.all([
      this.measure(),
      // A router that restarts or hangs must not hide the other measurements.
      this.routing.router?.stats().catch(logAtDebug("The router gave no statistics")),
    ]);
    const before = this.#previousCounters;
    const counters = measured.server ? this.#counters : null;
    this.#previousCounters = counters;
    return {
      ...measured,
      commits: before && counters && commitRateBetween(before, counters),
      router: router ? { sessions: router.sessions, waiting: router.waiting } : null,
    };
  }

  /** Queries PostgreSQL on a persistent connection. Returns null during a failover, which it must not disturb. */
  async #queryServer(): Promise<ServerFacts | null> {
    const ha = this.#ha;
    const instance = ha.servingInstance();
    if (instance === null || ha.local === null) return null;

    const server = await queryServer(
      jsonQueryOf((text, params) =>
        instance.query(text, params, { timeoutMs: MEASURE_TIMEOUT_MS, connection: "waits" })
      ),
      ha.local.binaries.major,
      ha.agent.databases.failures,
    );
    this.#subscriptions.note(server.subscriptions, ha.node.clock.nowMs());
    const probe = ha.agent.probeTotals();
    this.#counters = probe && { atMs: ha.node.clock.nowMs(), nextXid: server.nextXid, probe };
    // PostgreSQL clears `flush_lag` for a moment whenever a standby has caught up. The last value is still the best.
    const senders = server.senders.map((sender) => {
      const previous = this.#server.value?.senders.find((old) => old.application_name === sender.application_name);
      return { ...sender, flushLagMs: sender.flushLagMs ?? previous?.flushLagMs ?? null };
    });
    return { ...server, senders };
  }

  async #measureHost(): Promise<Measured> {
    await this.#refreshFiles();
    const { config } = this.#ha.node;
    const nowMs = Date.now();
    return {
      throttledAtCores: this.#exhaustedCpuQuota(nowMs),
      nowMs,
      superuser: config.postgresql.superuser,
      socketDir: this.#ha.local?.instance.data.socketDir ?? null,
      disks: this.#diskUsage(),
      isRaftDiskFull: this.#ha.node.isDiskFull,
      isRouterHung: this.routing.router?.isHung ?? false,
      routerLacksCertificate: this.routing.router?.lacksCertificate ?? false,
      certificates: this.#certificates(),
      server: null,
      locks: null,
      failure: null,
    };
  }

  /** Returns the CPU quota in cores, if the process was throttled within the last sampling interval. */
  #exhaustedCpuQuota(nowMs: number): number | undefined {
    const cpu = readCpuGroup();
    if (!cpu) return undefined;
    if (cpu.throttled > this.#throttled.periods) this.#throttled = { periods: cpu.throttled, atMs: nowMs };
    const isRecent = nowMs - this.#throttled.atMs < CHART_INTERVAL_MS;
    return isRecent && cpu.cores < Infinity ? cpu.cores : undefined;
  }

  async #refreshFiles(): Promise<void> {
    await Promise.all([this.#serverExpiry.refresh(), ...this.#disks.map(({ usage }) => usage.refresh())]);
  }

  #diskUsage(): Disk[] {
    return this.#disks.map((disk) => ({ ...disk, usage: disk.usage.value }));
  }

  /** When the certificates in use expire. Their files may hold a renewal that was refused. */
  #certificates(): CertificateFacts[] {
    const { config, credentials: { certificates } } = this.#ha.node;
    const sources = [
      { server: "api", files: config.api, expiry: certificates.api?.expiry() },
      { server: "peers", files: config.raft, expiry: certificates.peers?.expiry() },
      { server: "postgresql", files: config.postgresql, expiry: this.#serverExpiry.value },
    ] as const;
    const facts = sources.flatMap(({ server, files: { tlsCert, tlsCa }, expiry }): CertificateFacts[] => {
      if (!expiry) return [];
      const path = expiry.file === "ca" ? tlsCa : tlsCert;
      return [{ server, path: path ?? "", expiresAtMs: expiry.expiresAtMs }];
    });
    const expiresAtMs = this.routing.attached?.certificateExpiryMs() ?? Infinity;
    if (expiresAtMs < Infinity) facts.push({ server: "router", path: "ROUTER_TLS_CERT", expiresAtMs });
    return facts;
  }

  /** Reads PostgreSQL's copies, because the configured files may be a renewal that was rejected. */
  async #readServerExpiry(): Promise<CertificateExpiry | null> {
    const { node, postgresql } = this.#ha.node.config;
    if (!postgresql.managed || postgresql.tlsCert === null) return null;

    const { cert, ca } = tlsPaths({ runDir: join(node.dataDir, "run") });
    return firstExpiry({ cert: await Deno.readTextFile(cert), ca: await Deno.readTextFile(ca) });
  }
}

/** The directories whose disks are measured, by their label in the metrics. */
function directoriesOf({ node, postgresql }: NodeConfig): Record<string, string> {
  if (!postgresql.managed) return { node: node.dataDir };
  return { node: node.dataDir, postgresql: postgresql.dataDir, wal: join(postgresql.dataDir, "pg_wal") };
}

function formatSettings(config: NodeConfig): Record<string, string> {
  const settings: Record<string, string> = {};
  for (const { name, section, property, row } of KNOWN_SETTINGS) {
    settings[name] = row.type.format(configValue(config, section, property));
  }
  return settings;
}

/** Lists the configuration sections whose listener other machines can reach without TLS. */
function sectionsWithoutTls(config: NodeConfig): string[] {
  const sections: ("raft" | "api" | "postgresql")[] = ["raft", "api"];
  if (config.postgresql.managed) sections.push("postgresql");
  return sections.filter((section) => config[section].tlsCert === null && !isLoopback(config[section].listen.host));
}

async function measureDisk(path: string): Promise<Disk["usage"]> {
  const { bavail, blocks, bsize } = await statfs(path);
  return { freeBytes: bavail * bsize, sizeBytes: blocks * bsize };
}
