/**
 * Measures what needs no running PostgreSQL: this node's disks, certificates, CPU throttling and router.
 *
 * @module
 */
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { memoizeLast, readCpuGroup } from "../../../base/mod.ts";
import { diskUsageOf, tlsPaths } from "../../../pg/instance/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { type CertificateExpiry, firstExpiry } from "../../platform/tls/chain.ts";
import type { Routing } from "../../router/service.ts";
import type { CertificateFacts, Disk, Measured } from "./facts.ts";
import { Measurement } from "./measurement.ts";
import { CHART_INTERVAL_MS } from "./monitor.ts";

/** Measures on demand, and caches what needs disk I/O. */
export class HostMeter {
  readonly #disks: readonly (Omit<Disk, "usage"> & { usage: Measurement<Disk["usage"]> })[];
  readonly #serverExpiry: Measurement<CertificateExpiry>;
  readonly #parseExpiry = memoizeLast((cert: string, ca: string) => firstExpiry({ cert, ca }));
  /** The cgroup's count of throttled periods, and when it last increased. */
  #throttled = { periods: 0, atMs: -Infinity };

  constructor(private readonly ha: Ha, private readonly routing: Routing) {
    const { clock, config } = ha.node;
    this.#disks = Object.entries(directoriesOf(config)).map(([directory, path]) => ({
      directory,
      path,
      usage: new Measurement(clock, async () => diskUsageOf(await statfs(path))),
    }));
    this.#serverExpiry = new Measurement(clock, () => this.#readServerExpiry());
  }

  /** Returns fresh measurements. The fields that need a query are null, for meter.ts to fill in. */
  async measure(): Promise<Measured> {
    await this.refresh();
    const { config } = this.ha.node;
    const nowMs = Date.now();
    return {
      throttledAtCores: this.#exhaustedCpuQuota(nowMs),
      nowMs,
      superuser: config.postgresql.superuser,
      socketDir: this.ha.local?.instance.data.socketDir ?? null,
      disks: this.diskUsage(),
      isRaftDiskFull: this.ha.node.isDiskFull,
      isRouterHung: this.routing.router?.isHung ?? false,
      routerLacksCertificate: this.routing.router?.lacksCertificate ?? false,
      routers: this.routing.facts(),
      delayingRouters: this.routing.delayingRouters(),
      certificates: this.certificates(),
      server: null,
      locks: null,
      failure: null,
    };
  }

  /** Updates the values that `diskUsage` and `certificates` return. Never rejects. */
  async refresh(): Promise<void> {
    await Promise.all([this.#serverExpiry.refresh(), ...this.#disks.map(({ usage }) => usage.refresh())]);
  }

  /** The disk usage as of the last `refresh`. */
  diskUsage(): Disk[] {
    return this.#disks.map((disk) => ({ ...disk, usage: disk.usage.value }));
  }

  /** When the loaded certificates expire. The configured files are not read: they may hold a rejected renewal. */
  certificates(): CertificateFacts[] {
    const { config } = this.ha.node;
    const { certificates } = this.ha.node.credentials;
    const sources = [
      { server: "api", files: config.api, expiry: certificates.api?.expiry() },
      { server: "peers", files: config.raft, expiry: certificates.peers?.expiry() },
      { server: "postgresql", files: config.postgresql, expiry: this.#serverExpiry.value },
    ] as const;
    const facts: CertificateFacts[] = [];
    for (const { server, files, expiry } of sources) {
      if (!expiry) continue;
      const path = expiry.file === "ca" ? files.tlsCa : files.tlsCert;
      facts.push({ server, path: path ?? "", expiresAtMs: expiry.expiresAtMs });
    }
    return facts;
  }

  /** Returns the CPU quota in cores, if the process was throttled within the last sampling interval. */
  #exhaustedCpuQuota(nowMs: number): number | undefined {
    const cpu = readCpuGroup();
    if (!cpu) return undefined;
    if (cpu.throttled > this.#throttled.periods) this.#throttled = { periods: cpu.throttled, atMs: nowMs };
    const isRecent = nowMs - this.#throttled.atMs < CHART_INTERVAL_MS;
    const hasQuota = cpu.cores < Infinity;
    return isRecent && hasQuota ? cpu.cores : undefined;
  }

  /** Reads PostgreSQL's copies, because the configured files may be a renewal that was rejected. */
  async #readServerExpiry(): Promise<CertificateExpiry | null> {
    const { node, postgresql } = this.ha.node.config;
    if (!postgresql.managed || postgresql.tlsCert === null) return null;

    const { cert, ca } = tlsPaths({ runDir: join(node.dataDir, "run") });
    return this.#parseExpiry(await Deno.readTextFile(cert), await Deno.readTextFile(ca));
  }
}

/** The directories whose disks are measured, by their label in the metrics. */
function directoriesOf({ node, postgresql }: NodeConfig): Record<string, string> {
  if (!postgresql.managed) return { node: node.dataDir };
  return { node: node.dataDir, postgresql: postgresql.dataDir, wal: join(postgresql.dataDir, "pg_wal") };
}
