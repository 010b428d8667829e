import { statfs } from "node:fs/promises";
import { join } from "node:path";
import {
  formatHostPort,
  type HostPort,
  isLoopback,
  messageOf,
  openFileLimit,
  probePort,
  readCpuGroup,
  shareResult,
  withDeadline,
  withTimeout,
} from "../../../base/mod.ts";
import { tlsPaths } from "../../../pg/instance/mod.ts";
import { ExtensionWatch } from "../../catalog/extensions.ts";
import type { Ha } from "../../ha/ha.ts";
import { jsonQueryOf } from "../../ha/postgres/inspect.ts";
import { measureMachine } from "../../ha/postgres/resources.ts";
import type { BootstrapPeer } from "../../members/bootstrap.ts";
import type { Members } from "../../members/members.ts";
import { configValue, type NodeConfig } from "../../platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../../platform/config/setting_names.ts";
import { type CertificateExpiry, firstExpiry } from "../../platform/tls/verify.ts";
import { defineListenerMetrics } from "../../platform/node_metrics.ts";
import type { Routing } from "../../router/service.ts";
import {
  type CertificateFacts,
  type CommitCounters,
  commitRateBetween,
  type Disk,
  type Examination,
  type LinkFacts,
  type Measured,
  type Vitals,
} from "./facts.ts";
import { MEASURE_TIMEOUT_MS, Measurement } from "./measurement.ts";
import { CERTIFICATE_GAUGE, GAUGES } from "./metrics.ts";
import { CHART_INTERVAL_MS } from "./monitor.ts";
import { queryLocks, queryServer, queryWeakCommits, type ServerFacts } from "./server_facts.ts";
import { SubscriptionWatch } from "./subscriptions.ts";

/** Every member asks once for each sample. They share a measurement, and the next sample gets a new one. */
const SHARED_MS = 0.8 * CHART_INTERVAL_MS;
const PROBE_TIMEOUT_MS = 2000;
/** With very many databases, the doctor shows what the look before has found. */
const EXTENSIONS_TIMEOUT_MS = 2000;

/** Measures this node's disks, certificates and PostgreSQL when somebody asks: a scrape, a member or the doctor. */
export class Meter {
  readonly vitals: () => Promise<Vitals>;
  readonly #ha: Ha;
  readonly #disks: readonly (Omit<Disk, "usage"> & { usage: Measurement<Disk["usage"]> })[];
  readonly #server: Measurement<ServerFacts>;
  readonly #serverExpiry: Measurement<CertificateExpiry>;
  readonly #extensions: ExtensionWatch;
  readonly #subscriptions = new SubscriptionWatch();
  /** Of the last query, and of the last vitals. */
  #counters: CommitCounters | null = null;
  #reported: CommitCounters | null = null;
  #throttled = { periods: 0, atMs: -Infinity };

  constructor(private readonly members: Members, private readonly routing: Routing) {
    const { node } = this.#ha = members.ha;
    const { clock, config, metrics: { collectors } } = node;
    const { managed, dataDir } = config.postgresql;
    this.#disks = Object.entries({
      node: config.node.dataDir,
      ...managed && { postgresql: dataDir, wal: join(dataDir, "pg_wal") },
    }).map(([directory, path]) => ({ directory, path, usage: new Measurement(clock, () => measureDisk(path)) }));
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

  /** Null unless PostgreSQL serves and answers in time. */
  async serverFacts(): Promise<ServerFacts | null> {
    await this.#server.refresh();
    return this.#server.value;
  }

  async examine(): Promise<Examination> {
    const ha = this.#ha;
    const { node, local } = ha;
    const { config } = node;
    const [links, machine, database] = await Promise.all([
      Promise.all(
        node.otherMembers().flatMap((peer) => {
          const postgres = ha.local && ha.state().members.get(peer.id);
          return [this.#probeRaft(peer), ...postgres ? [this.#probePostgres(peer.id, postgres)] : []];
        }),
      ),
      this.#measureMachine(),
      local && ha.inspect(async (query) => {
        const server = await queryServer(query, local.binaries.major, ha.agent.databases.failures);
        const locks = server.mayWaitForLock ? await queryLocks(query) : null;
        return { server, locks, weakCommits: await queryWeakCommits(query) };
      }).catch((error) => ({ failure: messageOf(error) })),
      withTimeout(this.#extensions.refresh(), { clock: node.clock, timeoutMs: EXTENSIONS_TIMEOUT_MS }),
    ]);
    const { os, arch } = Deno.build;
    return {
      version: node.version,
      system: `${os} ${Deno.osRelease()} ${arch}, ${navigator.hardwareConcurrency} processors`,
      settings: Object.fromEntries(
        KNOWN_SETTINGS.map((
          { name, section, property, row },
        ) => [name, row.type.format(configValue(config, section, property))]),
      ),
      maxOpenFiles: Number.isFinite(openFileLimit()) ? openFileLimit() : null,
      machine: ha.local && await measureMachine(config, ha.local.binaries),
      withoutTls: tlsSections(config).filter((one) =>
        config[one].tlsCert === null && !isLoopback(config[one].listen.host)
      ),
      links,
      weakCommits: [],
      ...machine,
      ...database,
      lackingExtensions: this.#extensions.lacking,
      failedDatabases: this.#ha.agent.databases.failures,
      failingSubscriptions: this.#subscriptions.failing,
    };
  }

  /** Measures what the findings need. */
  async measure(): Promise<Measured> {
    const [machine, server] = await Promise.all([this.#measureMachine(), this.serverFacts()]);
    if (server) this.#extensions.tick();
    return {
      ...machine,
      server,
      failure: this.#server.failure,
      lackingExtensions: this.#extensions.lacking,
      failedDatabases: this.#ha.agent.databases.failures,
      failingSubscriptions: this.#subscriptions.failing,
      // pg_locks can be large, so it is read on a connection of its own.
      ...server?.mayWaitForLock &&
        await this.#ha.inspect(queryLocks).then((locks) => ({ locks }), (error) => ({ failure: messageOf(error) })),
    };
  }

  async #measureVitals(): Promise<Vitals> {
    const [measured, router] = await Promise.all([
      this.measure(),
      this.routing.router?.stats().catch(() => null),
    ]);
    const before = this.#reported;
    const counters = this.#reported = measured.server && this.#counters;
    return {
      ...measured,
      commits: before && counters && commitRateBetween(before, counters),
      router: router ? { sessions: router.sessions, waiting: router.waiting } : null,
    };
  }

  /** Uses a connection that stays open, and asks nothing during a takeover. */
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
    const senders = server.senders.map((one) => ({
      ...one,
      flushLagMs: one.flushLagMs ??
        this.#server.value?.senders.find((last) => last.application_name === one.application_name)?.flushLagMs ?? null,
    }));
    return { ...server, senders };
  }

  async #measureMachine(): Promise<Measured> {
    await this.#refreshFiles();
    const { config } = this.#ha.node;
    const cpu = readCpuGroup();
    const nowMs = Date.now();
    if (cpu && cpu.throttled > this.#throttled.periods) this.#throttled = { periods: cpu.throttled, atMs: nowMs };
    return {
      ...cpu && cpu.cores < Infinity && nowMs - this.#throttled.atMs < CHART_INTERVAL_MS &&
        { throttledAtCores: cpu.cores },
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
      ["api", config.api, certificates.api?.expiry()],
      ["peers", config.raft, certificates.peers?.expiry()],
      ["postgresql", config.postgresql, this.#serverExpiry.value],
    ] as const;
    const found = sources.flatMap(([server, { tlsCert, tlsCa }, expiry]): CertificateFacts[] => {
      if (!expiry) return [];
      const path = expiry.file === "ca" ? tlsCa : tlsCert;
      return [{ server, path: path ?? "", expiresAtMs: expiry.expiresAtMs }];
    });
    const expiresAtMs = this.routing.attached?.certificateExpiryMs() ?? Infinity;
    if (expiresAtMs < Infinity) found.push({ server: "router", path: "ROUTER_TLS_CERT", expiresAtMs });
    return found;
  }

  /** Reads PostgreSQL's copies, because the configured files may be a renewal that was rejected. */
  async #readServerExpiry(): Promise<CertificateExpiry | null> {
    const { node, postgresql } = this.#ha.node.config;
    if (!postgresql.managed || postgresql.tlsCert === null) return null;
    const { cert, ca } = tlsPaths({ runDir: join(node.dataDir, "run") });
    return firstExpiry({ cert: await Deno.readTextFile(cert), ca: await Deno.readTextFile(ca) });
  }

  /** A member answers this call only after both sides have authenticated. */
  async #probeRaft(peer: BootstrapPeer): Promise<LinkFacts> {
    const { clock } = this.#ha.node;
    const link = { to: peer.id, port: "Raft", address: peer.address, error: null } as const;
    const sentMs = clock.nowMs();
    try {
      const { nowMs } = await this.members.queryBootstrap(peer);
      if (nowMs === undefined) return link;
      const roundTripMs = Math.ceil(clock.nowMs() - sentMs);
      return { ...link, clock: { aheadMs: nowMs + roundTripMs / 2 - Date.now(), roundTripMs } };
    } catch (error) {
      return { ...link, error: messageOf(error) };
    }
  }

  async #probePostgres(to: number, address: HostPort): Promise<LinkFacts> {
    const state = await withDeadline(
      this.#ha.node.clock,
      PROBE_TIMEOUT_MS,
      undefined,
      (signal) => probePort(address, signal),
    );
    const why = state.kind === "unknown" ? state.why : "connection refused";
    const error = state.kind === "listening" ? null : why;
    return { to, port: "PostgreSQL", address: formatHostPort(address), error };
  }
}

type TlsSection = "raft" | "api" | "postgresql";

function tlsSections({ postgresql }: NodeConfig): TlsSection[] {
  return postgresql.managed ? ["raft", "api", "postgresql"] : ["raft", "api"];
}

async function measureDisk(path: string): Promise<Disk["usage"]> {
  const { bavail, blocks, bsize } = await statfs(path);
  return { freeBytes: bavail * bsize, sizeBytes: blocks * bsize };
}
