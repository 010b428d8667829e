import { assertEquals } from "@std/assert";
import { pause, probePort, Scope, systemClock } from "../../base/mod.ts";
import { type ClusterJson, type HistoryRecordJson, isNodeUnreachable } from "../../server/status/schemas.ts";
import { print } from "../kits/base/print.ts";
import {
  connectPostgres,
  connectToWritable,
  type Ledger,
  LEDGER_TABLE,
  type LedgerRow,
  startLedger,
  type WireAddress,
  type WireConnection,
  WireError,
} from "../kits/postgres/mod.ts";
import type { Impact } from "./incident.ts";
import { type Host, PORTS } from "./testbed/host.ts";
import { queryThrough, type Router, routerOf } from "./testbed/router.ts";
import { type Testbed, waitFor } from "./testbed/testbed.ts";
import {
  contradictsHealthy,
  findFalseClaims,
  isHealthyDespite,
  type LoginSample,
  saysHealthy,
  type StatusSample,
} from "./verdict.ts";

const WRITERS = 3;
const WRITE_INTERVAL_MS = 150;
const SAMPLE_INTERVAL_MS = 1000;
const CONNECT_TIMEOUT_MS = 3000;
const DISK_FULL = "53100";

/** Selects the ledger's rows as one value, for {@linkcode assertNoRowLost}. */
export const SELECT_ROWS =
  `select string_agg(writer || '.' || number, ' ' order by writer, number) from ${LEDGER_TABLE}`;

/** Prints a line with the time of day, by which it can be matched with the nodes' logs. */
export function note(text: string): void {
  print(`${new Date().toISOString().slice(11, 21)} ${text}`);
}

/** Asserts that the result of {@linkcode SELECT_ROWS} has every acknowledged row, and no row twice. */
export function assertNoRowLost(written: readonly LedgerRow[], selected: string): void {
  const rows = selected.split(" ");
  const distinct = new Set(rows);
  const lost = written.filter((row) => row.outcome === "acknowledged" && !distinct.has(`${row.writer}.${row.number}`));
  assertEquals(lost.length, 0, "acknowledged rows that were lost");
  assertEquals(rows.length - distinct.size, 0, "duplicated rows");
}

function isPlanned({ reason, detail }: HistoryRecordJson): boolean {
  // Only the detail distinguishes a requested restart from a server that was started again outside pgraft.
  return reason === "restart" ? /requested/.test(detail) : reason === "switchover" || reason === "upgrade";
}

/** Whether PostgreSQL confirms that its disk is full, by failing to create a table. */
async function failsForLackOfSpace(session: WireConnection): Promise<boolean> {
  try {
    await session.query("begin; create temporary table needs_space as select 1; rollback");
    return false;
  } catch (error) {
    if (!(error instanceof WireError)) throw error;
    return error.code === DISK_FULL;
  }
}

async function claimAboutWrites(testbed: Testbed, host: Host, status: ClusterJson): Promise<StatusSample["claim"]> {
  const { service } = status;
  if (!status.has_quorum || !service) return null;
  const lostPrimary = status.members.find((member) => member.id === status.primary?.id && isNodeUnreachable(member));
  const primary = lostPrimary && testbed.findHost(status, lostPrimary.id);
  if (primary) {
    // Clients may still write while this node really cannot reach the primary's pgraft. If only the peer port is
    // blocked, the link is up and the API responds, but without a quorum.
    const isUnreachable = testbed.network.link(primary.id, host.id)?.isCut || !(await primary.status())?.has_quorum;
    if (isUnreachable) return null;
  } else if (!service.writable) {
    // The status describes what a new client would get. Established sessions may still write.
    using session = await connectToWritable([host.router]);
    if (session === null) return null;
    // On a full disk, it describes the writes that need space. Small ones may still fit into existing files.
    if (service.code === "disk_full" && await failsForLackOfSpace(session)) return null;
  }
  return { isWritable: service.writable, spareNodes: service.spare_nodes, text: service.text };
}

/** Logs in through a node's router. Returns the SQLSTATE of a failure, which may be empty, or null after a success. */
async function tryNodeRouter({ host }: Router): Promise<string | null> {
  try {
    using session = await connectPostgres({ address: host.router, timeoutMs: CONNECT_TIMEOUT_MS });
    return session.parameters.get("in_hot_standby") === "on" ? "" : null;
  } catch (error) {
    if (!(error instanceof WireError)) throw error;
    return error.code;
  }
}

/** Like {@linkcode tryNodeRouter}, with a client that accepts the certificate that a standalone router generates. */
function tryStandaloneRouter(router: Router): Promise<string | null> {
  // A socket's error has a code too, but no severity.
  const sqlStateOf = (error: Error): string => "severity" in error && "code" in error ? String(error.code) : "";
  return queryThrough(router, "select pg_is_in_recovery()").then((value) => value === "true" ? "" : null, sqlStateOf);
}

/** Whether a router's process runs, and can talk to the cluster. The status is not asked, because it is on trial. */
async function isInContact({ nodes }: Testbed, { host, name }: Router, isStandalone: boolean): Promise<boolean> {
  if (!isStandalone) return nodes.has(host) && await host.status() !== null;
  if (!host.isRunning || host.processes(new RegExp(` router .*/${name}\\.token`)).length === 0) return false;
  const connect = (node: Host): Promise<string> =>
    host.sh(`timeout 1 bash -c ': </dev/tcp/${node.address}/${PORTS.api}'`);
  return await Promise.any(Array.from(nodes, connect)).then(() => true, () => false);
}

/** Tries to log in through a router. Returns whether that has failed in a way that "Healthy" excludes. */
async function hasLoginFailed(testbed: Testbed, router: Router): Promise<boolean> {
  const isStandalone = testbed.standaloneRouters.includes(router);
  const code = await (isStandalone ? tryStandaloneRouter(router) : tryNodeRouter(router));
  if (code === null) return false;

  const address = { host: router.host.address, port: router.ports.readWrite };
  const { kind } = await probePort(address, AbortSignal.timeout(CONNECT_TIMEOUT_MS));
  const isHostReachable = kind !== "unknown";
  return contradictsHealthy({ code, isHostReachable, isInContact: await isInContact(testbed, router, isStandalone) });
}

/** Watches an incident as users would: it logs in, writes and idles through every router, and reads the status. */
export class Observer implements AsyncDisposable {
  /** The addresses that the writers try. A replay may change them. */
  readonly routers: WireAddress[];
  readonly ledger: Ledger;
  readonly #testbed: Testbed;
  readonly #firstPrimary: Host;
  readonly #scope = new Scope();
  readonly #idleSessions = new Map<Host, WireConnection>();
  readonly #samples = new Map<Host, StatusSample[]>();
  readonly #logins = new Map<Router, LoginSample[]>();
  #baseline = { epoch: 0, clones: 0 };

  constructor(testbed: Testbed, primary: Host) {
    this.#testbed = testbed;
    this.#firstPrimary = primary;
    this.routers = [...testbed.nodes].map((host) => host.router);
    this.ledger = startLedger({ hosts: this.routers, writers: WRITERS, everyMs: WRITE_INTERVAL_MS, spread: true });
  }

  async start(): Promise<void> {
    await this.ledger.untilAcknowledged(3 * WRITERS);
    for (const host of this.#testbed.nodes) {
      this.#idleSessions.set(host, await connectPostgres({ address: host.router }));
      this.#scope.spawn((signal) => this.#sampleStatus(host, signal));
      this.#scope.spawn((signal) => this.#sampleLogins(routerOf(host), signal));
    }
    this.#scope.spawn((signal) => this.#watchStandaloneRouters(signal));
    const [latest] = await this.#testbed.history();
    this.#baseline = { epoch: latest?.epoch ?? 0, clones: this.#countClones() };
  }

  get ackTimesMs(): number[] {
    return this.ledger.rows().filter(({ outcome }) => outcome === "acknowledged").map(({ endMs }) => endMs);
  }

  /** The unplanned changes of primary since the start. */
  async failovers(): Promise<HistoryRecordJson[]> {
    const changes = (await this.#testbed.history()).filter(({ epoch }) => epoch > this.#baseline.epoch);
    return changes.filter((change) => !isPlanned(change));
  }

  async measureImpact(): Promise<Impact> {
    const lost: Host[] = [];
    await Promise.all(Array.from(this.#idleSessions, ([host, session]) =>
      session.query("select 1").catch((error) => {
        note(`The idle session through ${host.name} was lost: ${error}`);
        lost.push(host);
      })));
    const failovers = await this.failovers();
    for (const { from, to, reason, detail } of failovers) note(`Failover from ${from} to ${to}: ${reason}: ${detail}`);

    const counts = { failovers: failovers.length, clones: this.#countClones() - this.#baseline.clones };
    if (lost.includes(this.#firstPrimary)) return { ...counts, sessions: "all" };
    return { ...counts, sessions: lost.length > 0 ? "standby" : "none" };
  }

  falseClaims(): string[] {
    const claims = new Set<string>();
    for (const samples of this.#samples.values()) {
      for (const claim of findFalseClaims(samples, this.ackTimesMs)) claims.add(claim);
      for (const [{ name }, logins] of this.#logins) {
        if (isHealthyDespite(samples, logins)) {
          claims.add(`The status said "Healthy" while logins through ${name} failed`);
        }
      }
    }
    return [...claims];
  }

  /** Stops writing, and asserts that the primary has every acknowledged row, and that all other nodes follow it. */
  async verifyData(): Promise<void> {
    await this.#scope.close();
    await this.ledger.stop();
    const primary = await this.#testbed.primary();
    assertNoRowLost(this.ledger.rows(), await primary.sql(SELECT_ROWS));
    for (const standby of await this.#testbed.standbys()) {
      await waitFor(
        `${standby.name} has the primary's rows`,
        async () => await standby.sql(SELECT_ROWS) === await primary.sql(SELECT_ROWS),
      );
      assertEquals(await standby.sql("select pg_is_in_recovery()"), "t", `${standby.name} is a standby`);
    }
  }

  #countClones(): number {
    const count = (event: RegExp): number =>
      this.#testbed.hosts.flatMap((host) => host.log().match(event) ?? []).length;
    return count(/\bcode=clone_started\b/g) - count(/\boperation=clone .*Connection refused/g);
  }

  async #sampleStatus(host: Host, signal: AbortSignal): Promise<void> {
    const samples: StatusSample[] = [];
    this.#samples.set(host, samples);
    let lastSummary = "";
    while (!signal.aborted) {
      const status = await host.status();
      const claim = status && this.#testbed.nodes.has(host)
        ? await claimAboutWrites(this.#testbed, host, status)
        : null;
      const receivers = this.#testbed.hosts.filter((one) => one.isRunning && one.processes(/walreceiver/).length > 0);
      const isHealthy = status !== null && saysHealthy(status);
      samples.push({ atMs: performance.now(), claim, receivers: receivers.length, isHealthy });

      const summary = status ? `${status.service?.text} [${status.findings.map(({ code }) => code)}]` : "no response";
      const withoutDurations = summary.replaceAll(/\b[\d.]+\b/g, "");
      if (withoutDurations !== lastSummary) note(`  ${host.name}: ${summary}`);
      lastSummary = withoutDurations;
      await pause(systemClock(), SAMPLE_INTERVAL_MS, signal);
    }
  }

  /** A replay may start such a router at any time. */
  async #watchStandaloneRouters(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const added = this.#testbed.standaloneRouters.filter((router) => !this.#logins.has(router));
      for (const router of added) this.#scope.spawn(() => this.#sampleLogins(router, signal));
      await pause(systemClock(), SAMPLE_INTERVAL_MS, signal);
    }
  }

  async #sampleLogins(router: Router, signal: AbortSignal): Promise<void> {
    const logins: LoginSample[] = [];
    this.#logins.set(router, logins);
    while (!signal.aborted) {
      const atMs = performance.now();
      logins.push({ atMs, hasFailed: await hasLoginFailed(this.#testbed, router) });
      await pause(systemClock(), SAMPLE_INTERVAL_MS, signal);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#scope.close();
    for (const session of this.#idleSessions.values()) session[Symbol.dispose]();
    await this.ledger.stop();
  }
}
