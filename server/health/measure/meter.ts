/**
 * Measures this node's disks, certificates and PostgreSQL. There are three levels of detail: `refresh` for a metrics
 * scrape, `vitals` for the health rules, and `examine` for the doctor.
 *
 * An error in a query does not fail a measurement. It is returned in `failure`, and becomes a finding.
 *
 * @module
 */
import { isLoopback, messageOf, openFileLimit, shareResult, withTimeout } from "../../../base/mod.ts";
import type { ExtensionWatch } from "../../catalog/extension_watch.ts";
import type { Ha } from "../../ha/ha.ts";
import type { Members } from "../../members/members.ts";
import { configValue, type NodeConfig } from "../../platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../../platform/config/setting_names.ts";
import { defineListenerMetrics } from "../../platform/node_metrics.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { jsonQueryOf } from "../../postgres/inspect.ts";
import { measureMachine } from "../../postgres/tuning.ts";
import type { Routing } from "../../router/service.ts";
import { type CommitCounters, commitRateBetween, type Examination, type Measured, type Vitals } from "./facts.ts";
import { FileWatch } from "./file_watch.ts";
import { HostMeter } from "./host_meter.ts";
import { probeLinks } from "./links.ts";
import { MEASURE_TIMEOUT_MS, Measurement } from "./measurement.ts";
import { CERTIFICATE_GAUGE, GAUGES } from "./metrics.ts";
import { CHART_INTERVAL_MS } from "./monitor.ts";
import { queryLocks, queryServer, queryWeakCommits, type ServerFacts } from "./server_facts.ts";
import { SubscriptionWatch } from "./subscriptions.ts";

/** How long vitals are reused: long enough for all polls of one sample, but not for the next sample. */
const SHARED_MS = 0.8 * CHART_INTERVAL_MS;
/** How long the doctor waits for the scans of extensions and files. After that it shows their previous results. */
const SCAN_TIMEOUT_MS = 2000;

/** Takes measurements on demand. It has no timer of its own. */
export class Meter {
  /** Returns the periodic measurement. Callers within one sampling interval share it. */
  readonly vitals: () => Promise<Vitals>;
  readonly #ha: Ha;
  readonly #host: HostMeter;
  readonly #server: Measurement<ServerFacts>;

  readonly #extensions: ExtensionWatch;
  readonly #files: FileWatch;
  readonly #subscriptions = new SubscriptionWatch();
  /** The commit counters from the latest query. */
  #counters: CommitCounters | null = null;
  /** The counters at the previous `vitals`, from which the commit rate is computed. */
  #previousCounters: CommitCounters | null = null;

  constructor(private readonly members: Members, private readonly routing: Routing, extensions: ExtensionWatch) {
    this.#ha = members.ha;
    const { node } = members.ha;
    const { clock } = node;
    const { collectors } = node.metrics;
    this.#host = new HostMeter(members.ha, routing);
    this.#server = new Measurement(clock, () => this.#sampleServer());
    this.#extensions = extensions;
    this.#files = new FileWatch(clock, () => this.#ha.servingInstance()?.data ?? null);
    this.vitals = shareResult(() => this.#measureVitals(), { nowMs: () => clock.nowMs(), forMs: SHARED_MS });
    collectors.read(
      () => ({ disks: this.#host.diskUsage(), isRaftDiskFull: node.isDiskFull, server: this.#server.value }),
      GAUGES,
    );
    defineListenerMetrics(collectors, () => [
      { name: "api", stats: node.providers.apiStats() },
      { name: "peers", stats: node.peers.listenerStats() },
    ]);
    collectors.read(() => this.#host.certificates(), [CERTIFICATE_GAUGE]);
  }

  /** Measures what the metrics show. Never rejects. */
  async refresh(): Promise<void> {
    await Promise.all([this.#host.refresh(), this.#server.refresh()]);
  }

  /** Null unless PostgreSQL is running and responds in time. */
  async serverFacts(): Promise<ServerFacts | null> {
    await this.#server.refresh();
    return this.#server.value;
  }

  /** Collects everything that the doctor needs from this node. */
  async examine(): Promise<Examination> {
    const { node, local } = this.#ha;
    const { config, clock, version } = node;
    const [links, host, database] = await Promise.all([
      probeLinks(this.members),
      this.#host.measure(),
      this.#examineDatabase(),
      // The results of these scans are read through `#backgroundResults` below.
      withTimeout(this.#extensions.refresh(), { clock, timeoutMs: SCAN_TIMEOUT_MS }),
      withTimeout(this.#files.refresh(), { clock, timeoutMs: SCAN_TIMEOUT_MS }),
    ]);

    const { os, arch } = Deno.build;
    return {
      version,
      system: `${os} ${Deno.osRelease()} ${arch}, ${navigator.hardwareConcurrency} CPUs`,
      settings: formatSettings(config),
      maxOpenFiles: Number.isFinite(openFileLimit()) ? openFileLimit() : null,
      machine: local && await measureMachine(config, local.binaries),
      withoutTls: sectionsWithoutTls(config),
      links,
      unwarmedDatabases: this.#extensions.withoutPrewarm(),
      // The order matters: `database` overrides this default and the null fields of `host`.
      weakCommits: [],
      ...host,
      ...database,
      ...this.#backgroundResults(),
    };
  }

  /** Measures the input of the health rules. Unlike `vitals`, it does not start a new commit rate interval. */
  async measure(): Promise<Measured> {
    const [host, server] = await Promise.all([this.#host.measure(), this.serverFacts()]);
    if (server) this.#extensions.tick();
    this.#files.tick();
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
  #backgroundResults(): Pick<
    Measured,
    "lackingExtensions" | "failedDatabases" | "failingSubscriptions" | "uncopyable"
  > {
    return {
      uncopyable: this.#files.obstacles,
      lackingExtensions: this.#extensions.lacking,
      failedDatabases: this.#ha.agent.databases.failures,
      failingSubscriptions: this.#subscriptions.failing,
    };
  }

  async #measureVitals(): Promise<Vitals> {
    const [measured, router] = await Promise.all([
      this.measure(),
      // A router that restarts or hangs must not hide the other measurements.
      this.routing.router?.stats().catch(logAtDebug("Could not get router statistics")),
    ]);
    const before = this.#previousCounters;
    // Without a current result the counters are stale. The rate then needs two new readings.
    const counters = measured.server ? this.#counters : null;
    this.#previousCounters = counters;
    return {
      ...measured,
      commits: before && counters && commitRateBetween(before, counters),
      router: router ? { sessions: router.sessions, waiting: router.waiting } : null,
    };
  }

  /**
   * Queries PostgreSQL on a persistent connection, and updates the subscription history and the commit counters.
   * Returns null during a failover, which it must not disturb.
   */
  async #sampleServer(): Promise<ServerFacts | null> {
    const ha = this.#ha;
    const instance = ha.servingInstance();
    if (instance === null || ha.local === null) return null;

    const server = await queryServer(
      jsonQueryOf((text, params) =>
        instance.query(text, params, { timeoutMs: MEASURE_TIMEOUT_MS, connection: "auxiliary" })
      ),
      ha.local.binaries.major,
      ha.agent.databases.failures,
    );
    this.#subscriptions.note(server.subscriptions, ha.node.clock.nowMs());
    const probe = ha.agent.probeTotals();
    this.#counters = probe && { atMs: ha.node.clock.nowMs(), nextXid: server.nextXid, probe };
    return withLastFlushLag(server, this.#server.value);
  }
}

/** Fills in `flush_lag` from the previous sample. PostgreSQL clears it briefly whenever a standby has caught up. */
function withLastFlushLag(server: ServerFacts, previous: ServerFacts | null): ServerFacts {
  const senders = server.senders.map((sender) => {
    const before = previous?.senders.find((old) => old.application_name === sender.application_name);
    return { ...sender, flushLagMs: sender.flushLagMs ?? before?.flushLagMs ?? null };
  });
  return { ...server, senders };
}

function formatSettings(config: NodeConfig): Record<string, string> {
  const settings: Record<string, string> = {};
  for (const { name, section, property, definition } of KNOWN_SETTINGS) {
    settings[name] = definition.type.format(configValue(config, section, property));
  }
  return settings;
}

/** Lists the configuration sections whose listener other machines can reach without TLS. */
function sectionsWithoutTls(config: NodeConfig): string[] {
  const sections: ("raft" | "api" | "postgresql")[] = ["raft", "api"];
  if (config.postgresql.managed) sections.push("postgresql");
  return sections.filter((section) => config[section].tlsCert === null && !isLoopback(config[section].listen.host));
}
