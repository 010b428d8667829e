import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import type { ClusterJson, HistoryRecordJson } from "../../../server/status/schemas.ts";
import { serveDns } from "../../kits/base/dns.ts";
import { NetworkNamespace } from "../../kits/base/network.ts";
import { joinTokensIn } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { LEDGER_TABLE, TEST_PASSWORD, trustAuthority } from "../../kits/postgres/mod.ts";
import { runTool } from "../../kits/programs.ts";
import { StandDisk } from "../../stand/machine.ts";
import { StandNetwork } from "../../stand/network.ts";
import { Host } from "./host.ts";
import { buildImage } from "./image.ts";
import { queryThrough, type Router, spawnRouter } from "./router.ts";

const NETWORK = "192.168.10";
const IPV6_NETWORK = "fd00::";
/** The address of this process, which runs the clients and the name server. */
export const GATEWAY = `${NETWORK}.1`;
/** How long any recovery may take. It is generous, so that a busy machine does not fail an incident. */
export const RECOVERY_TIMEOUT_MS = 120_000;
const HOST_IDS = [1, 2, 3, 4, 5, 6];
const DEFAULT_SIZE = 3;
const POLL_MS = 400;

export interface TestbedOptions {
  /** The number of nodes. The default is three. */
  readonly size?: number;
  /** What `pgraft init --address` is given. The default is an IPv4 address. */
  readonly addressing?: "names" | "ipv6";
  /** Returns further arguments of `pgraft init`. They must not change a timeout. */
  initFlags?(host: Host): string;
  /** Runs on each host before `pgraft init`. */
  prepare?(host: Host): Promise<unknown>;
}

/** A cluster that is set up as in the quick start. The process must have private network and mount namespaces. */
export class Testbed implements AsyncDisposable {
  /** All hosts, including those that run no node. */
  readonly hosts: Host[] = [];
  /** The hosts that belong to the cluster. A replay that removes or replaces a node updates this. */
  readonly nodes = new Set<Host>();
  readonly standaloneRouters: Router[] = [];
  readonly network = new StandNetwork(HOST_IDS, NETWORK);
  /** The name server's IPv4 and IPv6 addresses for each name. The clients do not depend on it. */
  readonly dnsRecords = new Map<string, readonly string[]>();
  readonly sharedDisk: StandDisk;
  readonly #root = Deno.makeTempDirSync();
  readonly #stack = new AsyncDisposableStack();
  readonly #options: TestbedOptions;
  #imageLayers: readonly string[] = [];

  constructor(options: TestbedOptions) {
    this.#options = options;
    this.sharedDisk = new StandDisk(join(this.#root, "shared"));
  }

  async start(): Promise<void> {
    await runTool(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", this.#root]);
    await this.#startNetwork();
    this.#imageLayers = await buildImage(join(this.#root, "image"), GATEWAY);
    await this.sharedDisk.create();
    await Deno.chmod(this.sharedDisk.path, 0o1777);

    const first = await this.addHost();
    const tokens = joinTokensIn(await this.init(first));
    await this.#startNode(first);
    trustAuthority(await Deno.readTextFile(first.path("/etc/pgraft/ca.crt")));
    await this.primary();
    while (this.nodes.size < (this.#options.size ?? DEFAULT_SIZE)) {
      await this.join(await this.addHost(), tokens.shift());
    }

    const primary = await this.untilHealthy();
    await primary.sql(`
      alter role postgres password '${TEST_PASSWORD}';
      alter role app password '${TEST_PASSWORD}';
      create table ${LEDGER_TABLE} (writer int, number int);
      grant all on ${LEDGER_TABLE} to app`);
  }

  async #startNetwork(): Promise<void> {
    await this.#stack.use(this.network).start();
    await NetworkNamespace.current().ip(`addr add ${IPV6_NETWORK}ff/64 dev hub nodad`);
    this.#stack.use(await serveDns(GATEWAY, (name) => this.dnsRecords.get(name) ?? []));
    const hostsFile = join(this.#root, "hosts");
    await Deno.writeTextFile(hostsFile, "");
    await runTool(["mount", "--bind", hostsFile, "/etc/hosts"]);
  }

  /** Points a name at an address, for the nodes and for the clients. */
  publishAddress(name: string, address: string): void {
    this.dnsRecords.set(name, [address]);
    const lines = Array.from(this.dnsRecords, ([name, [address]]) => `${address} ${name}\n`);
    Deno.writeTextFileSync(join(this.#root, "hosts"), `127.0.0.1 localhost\n${lines.join("")}`);
  }

  /** Boots another host. pgraft is installed on it, but not set up. */
  async addHost(): Promise<Host> {
    const id = present(HOST_IDS[this.hosts.length], "a free address");
    const addresses = { ipv4: this.network.hostOf(id), ipv6: IPV6_NETWORK + id, names: `node${id}.db.test` };
    const { addressing = "ipv4" } = this.#options;
    const host = new Host({
      id,
      address: addresses[addressing],
      directory: join(this.#root, `node${id}`),
      sharedDirectory: this.sharedDisk.path,
      enterNetwork: this.network.enter(id),
    });
    this.hosts.push(this.#stack.use(host));
    this.publishAddress(addresses.names, addresses.ipv4);

    await host.provision(this.#imageLayers);
    if (addressing === "ipv6") {
      await host.sh(`ip -4 addr flush dev eth0; ip addr add ${host.address}/64 dev eth0 nodad`);
    }
    await this.#options.prepare?.(host);
    return host;
  }

  /** Starts a standalone router on a host, with its first routes from `node`, and waits until a client can log in. */
  async addRouter(host: Host, node: Host): Promise<Router> {
    const router = await spawnRouter(host, node, this.standaloneRouters);
    await waitFor(`a client can log in through ${router.name}`, () => queryThrough(router, "select 1"));
    this.standaloneRouters.push(router);
    return router;
  }

  /** Runs `pgraft init` on a host, and returns its output. The hosts share this machine's memory. */
  init(host: Host, flags = ""): Promise<string> {
    const ownFlags = this.#options.initFlags?.(host) ?? "";
    return host.sh(`pgraft init --yes --address ${host.address} --postgresql-memory 512MB ${ownFlags} ${flags}`);
  }

  /** Sets up and starts a node that joins the cluster, without waiting for it. */
  async join(host: Host, token?: string): Promise<void> {
    await this.init(host, `--join '${token ?? await this.createJoinToken()}'`);
    await this.#startNode(host);
  }

  async #startNode(host: Host): Promise<void> {
    await host.sh("systemctl start pgraft");
    this.nodes.add(host);
  }

  async createJoinToken(): Promise<string> {
    return present(joinTokensIn(await this.ctl("token join"))[0], "a join token");
  }

  /** Runs `pgraft ctl` on the Raft leader. */
  async ctl(args: string): Promise<string> {
    return await (await this.leader()).sh(`pgraft ctl ${args}`);
  }

  /** Waits for a Raft leader. */
  async leader(): Promise<Host> {
    const status = await this.status();
    return this.#hostOf(status, status.leader_id);
  }

  /** Waits for a Raft leader, and returns its status. */
  status(): Promise<ClusterJson> {
    return waitFor("there is a Raft leader", () => this.#leaderStatus());
  }

  /** Waits for a primary that accepts writes. */
  primary(): Promise<Host> {
    return waitFor("the cluster is writable", async () => this.#writablePrimary(await this.#leaderStatus()));
  }

  async standbys(): Promise<Host[]> {
    const primary = await this.primary();
    return [...this.nodes].filter((host) => host !== primary);
  }

  /** The changes of primary, newest first. */
  history(): Promise<HistoryRecordJson[]> {
    return waitFor("the leader responds", async () => {
      const leader = await this.leader();
      return (await leader.get<{ history: HistoryRecordJson[] }>("/v1/failover/history")).history;
    });
  }

  /** Waits until all standbys are streaming and the status reports no problem, and returns the primary. */
  untilHealthy(): Promise<Host> {
    return waitFor("the cluster is healthy", async () => {
      const status = await this.#leaderStatus();
      const primary = this.#writablePrimary(status);
      const problem = status.findings.find(({ severity, is_expected }) => severity === "problem" || is_expected);
      if (problem) throw new Error(`${problem.code}: ${problem.text}`);
      const streaming = status.members.filter(({ state }) => state === "streaming");
      assertEquals(streaming.length, this.nodes.size - 1, "streaming standbys");
      assertEquals(status.service?.spare_nodes, Math.floor((this.nodes.size - 1) / 2), status.service?.text);
      return primary;
    });
  }

  #writablePrimary(status: ClusterJson): Host {
    if (!status.primary || !status.service?.writable) throw new Error(status.service?.text);
    return this.#hostOf(status, status.primary.id);
  }

  async #leaderStatus(): Promise<ClusterJson> {
    const statuses = await Promise.all([...this.nodes].map(async (host) => {
      const status = await host.status();
      const isLeader = status?.has_quorum && this.findHost(status, status.leader_id) === host;
      return isLeader ? [status] : [];
    }));
    const [newest] = statuses.flat().sort((a, b) => b.term - a.term);
    if (!newest) throw new Error("No node is the Raft leader");
    return newest;
  }

  #hostOf(status: ClusterJson, memberId: number): Host {
    return present(this.findHost(status, memberId), `the host of node ${memberId}`);
  }

  /** A replacement has a new node ID, so hosts are identified by their address. */
  findHost({ members }: ClusterJson, memberId: number): Host | undefined {
    const address = members.find(({ id }) => id === memberId)?.raft_address.replaceAll(/:\d+$|[[\]]/g, "");
    return [...this.nodes].find((host) => host.address === address);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await using _hosts = this.#stack;
    if (this.sharedDisk.state !== "fail") await this.sharedDisk.set("ok");
  }
}

type Falsy = false | null | undefined | "" | 0;

/** Polls until `check` returns a truthy value. An exception counts as "not yet". */
export function waitFor<T>(
  what: string,
  check: () => T | Falsy | Promise<T | Falsy>,
  timeoutMs = RECOVERY_TIMEOUT_MS,
): Promise<T> {
  return until<T>(async () => await check() || null, { what, timeoutMs, longestPauseMs: POLL_MS });
}
