/**
 * The composition root of a node: creates all features, collects their replicated state, and starts and
 * stops them in order. A new feature is added here, and its routes in routes.ts.
 *
 * @module
 */
import { join } from "node:path";
import { endOf, messageOf, Scope, withTimeout } from "../base/mod.ts";
import type { OnStop } from "../pg/agent/mod.ts";
import { type ClusterState, newestConfig } from "../pg/cluster/mod.ts";
import { createFileLogStore, refuseForeignStore } from "../raft/log/mod.ts";
import type { Leadership } from "../raft/mod.ts";
import { BACKUP_METRICS } from "./backup/api/metrics.ts";
import { backupsToJson } from "./backup/api/status.ts";
import { ARCHIVE } from "./backup/member.ts";
import { BACKUP_SETUP } from "./backup/setup_state.ts";
import { ExtensionWatch } from "./catalog/extension_watch.ts";
import { Ha } from "./ha/ha.ts";
import { CLUSTER } from "./ha/state.ts";
import { Health } from "./health/service/health.ts";
import { serviceStatus } from "./health/service/probes.ts";
import { WEBHOOK } from "./health/webhook/state.ts";
import { KV, REPLICATED_LOG } from "./kv/state.ts";
import { defineKvMetrics, keyUsageOf } from "./kv/usage.ts";
import { WatchHub } from "./kv/watch_hub.ts";
import { MemberServices } from "./member.ts";
import { refuseSecondBootstrap } from "./members/bootstrap.ts";
import { USED_JOIN_TOKENS } from "./members/credentials/join_token_state.ts";
import { tryToRenewCertificate } from "./members/credentials/node_certificate.ts";
import { CLUSTER_SECRET } from "./members/credentials/secret_state.ts";
import { checkPortsAvailable } from "./members/local/ports.ts";
import { ForkNotice, LOST_SITE } from "./members/lost_site.ts";
import { Members } from "./members/members.ts";
import { LocalMembership } from "./members/membership.ts";
import { registerMember } from "./members/registration.ts";
import { commitRestored, configAfterRestore, forgetRestoreOnceBootstrapped } from "./members/restored.ts";
import { runUpkeep } from "./members/upkeep.ts";
import { SCHEDULE } from "./operations/schedule.ts";
import { serveApi } from "./platform/api_server.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { AUDIT_FILE } from "./platform/http/audit.ts";
import type { Route } from "./platform/http/route.ts";
import { persistFeatureLevel } from "./platform/level_marker.ts";
import { LocalNode, type LocalNodeOptions } from "./platform/local_node.ts";
import { NO_HOST } from "./platform/node_host.ts";
import { logAtDebug, logger } from "./platform/observe/logger.ts";
import { RAFT_DIRECTORY } from "./platform/os/node_directory.ts";
import { createConfiguredDirectory, markDirectory, refuseOtherFormat } from "./platform/state/data_directory.ts";
import type { StatePart } from "./platform/state/machine.ts";
import { MEMBER_TABLE } from "./platform/state/member_table.ts";
import { openCredentials } from "./platform/tls/credentials.ts";
import { TOKENS } from "./platform/tokens.ts";
import { findPostgres, type LocalPostgres } from "./postgres/local_postgres.ts";
import { Routing } from "./router/service.ts";
import { createRoutes } from "./routes.ts";
import { SqlServices } from "./sql/services.ts";
import { defineHaMetrics } from "./status/metrics.ts";
import type { ServiceJson } from "./status/schemas.ts";
import { Warming } from "./warming/warming.ts";

/** How long a stop waits for the leadership transfer. */
const HAND_OVER_TIMEOUT_MS = 1000;
/** How long a stop waits for the open transactions of the router's sessions. */
const DRAIN_TIMEOUT_MS = 5000;
/** How long the rest of a stop may take. Stopping PostgreSQL includes a switchover and a fast shutdown. */
const STOP_TIMEOUTS_MS = { keep: 30_000, leave_to_guard: 30_000, stop: 150_000 } as const;
const LOG = logger("node");

/** The parts of the replicated state. */
export const STATE_PARTS: readonly StatePart[] = [
  MEMBER_TABLE,
  CLUSTER_SECRET,
  TOKENS,
  CLUSTER,
  SCHEDULE,
  USED_JOIN_TOKENS,
  LOST_SITE,
  ARCHIVE,
  BACKUP_SETUP,
  WEBHOOK,
  KV,
  REPLICATED_LOG,
];

/** A node with all its features. It serves the API from its start, and starts its `MemberServices` once it has joined. */
export class Node {
  readonly local: LocalNode;
  readonly routes: readonly Route[];
  readonly sql: SqlServices;
  readonly membership: LocalMembership;
  readonly #ha: Ha;
  readonly #members: Members;
  readonly #routing: Routing;
  readonly #health: Health;
  readonly #warming: Warming;
  readonly #forkNotice: ForkNotice;
  readonly #memberServices: MemberServices;
  /** The first reason to end: an error, or null for a stop. */
  readonly #endReason = Promise.withResolvers<Error | null>();
  /** Resolves with that reason when the node has ended. Rejects if the stop fails or hangs: the process must exit. */
  readonly ended = this.#endReason.promise.then((error) => this.#shutDown(error));
  /** What happens to PostgreSQL when the node stops. */
  #onStop: OnStop;

  /** Wires the features together. Nothing is read or opened yet. */
  constructor(options: LocalNodeOptions, postgres: LocalPostgres | null) {
    const node = new LocalNode(options, STATE_PARTS);
    const ha = Ha.create(node, postgres);
    node.settings.readShared = () => newestConfig(ha.state())?.cluster.shared;
    const members = new Members(ha);
    const routing = new Routing(ha);
    const extensions = new ExtensionWatch(ha);
    const health = new Health(members, routing, extensions, () => keyUsageOf(node));
    const hub = new WatchHub(node);

    this.local = node;
    this.#ha = ha;
    this.#members = members;
    this.#routing = routing;
    this.#health = health;
    this.#warming = new Warming(ha, extensions);
    this.sql = new SqlServices(health, hub, () => node.background.spawn(() => this.#drainAndEnd()));
    this.#memberServices = new MemberServices({ ha, routing, sql: this.sql, onStop: () => this.#onStop });
    this.membership = new LocalMembership(members);
    this.#forkNotice = new ForkNotice(ha);
    this.#onStop = node.config.postgresql.onStop;

    const service = (): ServiceJson | null => health.cluster().service;
    defineHaMetrics(ha, service);
    node.metrics.collectors.read(() => backupsToJson(node), BACKUP_METRICS);
    defineKvMetrics(node);
    this.routes = createRoutes({ ha, members, routing, health, hub, extensions, service });
  }

  /** Opens the node's directory and serves its API. It then bootstraps or joins the cluster, and runs as a member. */
  static async start(loaded: NodeConfig, version: string, host = NO_HOST): Promise<Node> {
    const { dataDir } = loaded.node;
    await refuseOtherFormat(dataDir);
    checkPortsAvailable(loaded);
    // A node that was restored from a backup bootstraps a cluster deliberately, so it skips the next check.
    const restored = await configAfterRestore(loaded);
    if (restored === null) await refuseSecondBootstrap(loaded);
    const config = restored ?? loaded;
    await refuseForeignStore(join(dataDir, RAFT_DIRECTORY), { clusterId: config.cluster.name, nodeId: config.node.id });

    const renewalFailure = await tryToRenewCertificate(config);
    if (renewalFailure !== null) {
      LOG.warning("certificate_renewal_failed", "Could not renew the node certificate", { reason: renewalFailure });
    }
    // Closes the credentials if a step fails before the node takes ownership of them.
    await using opened = new AsyncDisposableStack();
    const credentials = opened.use(await openCredentials(config));
    const postgres = await findPostgres(config, () => createDataDirectory(dataDir));
    const store = createFileLogStore(join(dataDir, RAFT_DIRECTORY), {
      warn: (message) => LOG.warning("raft_storage_warning", "Raft storage reported a problem", { reason: message }),
    });

    const node = new Node({ config, version, credentials, host, store }, postgres);
    node.local.scope.use(opened.move());
    await node.#startServices().catch(async (error) => {
      await node.stop().catch(logAtDebug("Could not stop the node after a failed start"));
      throw error;
    });
    return node;
  }

  /** Describes the node's role, or what it waits for, in one line. */
  describe(): string {
    return serviceStatus(this.#ha);
  }

  /** Drains the router, transfers leadership, closes all streams and releases all resources. */
  async stop(onStop = this.#onStop): Promise<void> {
    this.#onStop = onStop;
    await this.#drainAndEnd();
    await this.ended;
  }

  /** The router drains while the rest of the node still runs, because its sessions depend on current routes. */
  async #drainAndEnd(): Promise<void> {
    await this.#ha.agent.announceStop(this.#onStop);
    await this.#memberServices.prepareStop();
    await this.#routing.router?.drain(DRAIN_TIMEOUT_MS, this.local.signal);
    this.#end(null);
  }

  /**
   * Starts the components in dependency order. The scope stops them in reverse: first the API and the SQL services,
   * then the router, the member's services, Raft, and last the tasks that were waiting for Raft.
   */
  async #startServices(): Promise<void> {
    const node = this.local;
    const health = this.#health;
    const { scope, background } = node;
    node.metrics.start();
    scope.defer(() => node.metrics.stop());
    scope.defer(() => node.audit.saved());
    scope.use(background);

    // If Raft never starts, it does not stop the transport. Stopping it also aborts calls to a frozen member.
    scope.defer(() => node.peers.transport.stop());
    scope.defer(() => node.raft.stop({ timeoutMs: HAND_OVER_TIMEOUT_MS }));
    await this.membership.open();
    await node.audit.persistChangesTo(join(node.config.node.dataDir, AUDIT_FILE));
    // Created now to fix its place in the stop order. It stays empty until the node has joined.
    const memberScope = scope.use(new Scope());

    // Report a port conflict before other members rely on this node.
    await this.#routing.start();
    const { host, port } = await serveApi(node, this.routes);
    LOG.info("api_listening", "API is listening", { address: `${host}:${port}` });
    background.spawn(() => runUpkeep(this.#members));
    background.spawn(() => health.run());
    background.spawn(() => health.webhook.run());
    background.spawn(() => this.#forkNotice.run());
    background.spawn(() => persistFeatureLevel(node));

    // Bootstrap and join may wait indefinitely for other nodes, so they run while the API already reports the status.
    const started = this.sql.listen().then(() => this.membership.startRaft()).then(() => this.#watchRaft());

    // A stop must not interrupt a bootstrap halfway.
    scope.spawn(() => endOf(started));
    background.spawn(() => started.then(() => this.#joinAndRun(memberScope)).catch((error) => this.#end(error)));
    node.raft.stopped.then((error) => {
      node.lifecycle.raftStopped();
      this.#end(error);
    });
  }

  /** Joins the cluster, and starts a member's services in `memberScope`. Raft must be running. */
  async #joinAndRun(memberScope: Scope): Promise<void> {
    const node = this.local;
    await commitRestored(node, KV);
    const hasJoined = await this.membership.join();
    // Joining retries until it succeeds, or the node stops.
    if (!hasJoined) return;
    node.background.spawn(() => node.confirmOnce());
    await this.#memberServices.start(memberScope);
    node.background.spawn(() => this.#warming.run());
    await registerMember(this.#members);
    await forgetRestoreOnceBootstrapped(node);
  }

  /** Subscribes to Raft's changes: logs new leaders, and notifies the features that depend on the state. */
  #watchRaft(): void {
    const { raft, metrics, settings, signal } = this.local;
    if (!signal.aborted) settings.apply();
    let last: Pick<Leadership, "leaderId" | "role"> = { leaderId: 0, role: "follower" };
    let lastState: ClusterState | null = null;
    raft.onChange(() => {
      if (signal.aborted) return;
      // This runs for every batch of key-value writes, and a full status() would cost as much as a write.
      const leadership = raft.leadership();
      const { term, leaderId, role } = leadership;
      metrics.observeLeader(leadership);
      if (leaderId !== last.leaderId || role !== last.role) {
        const leader = leaderId === 0 ? null : this.local.nameOf(leaderId);
        LOG.info("raft_role_changed", "Raft role or leader changed", { role, leader, term });
      }

      last = { leaderId, role };
      const isRemoved = leadership.removedAt !== 0;
      if (isRemoved) this.membership.markRemoved();
      this.#health.recorder.observe();
      this.#health.webhook.observe();

      // Settings and routes depend only on the cluster state, which is a new object after each change.
      if (this.#ha.state() === lastState) return;
      lastState = this.#ha.state();
      settings.apply();
      this.#routing.refresh();
    });
  }

  /** Begins the shutdown, by way of `ended`. It may be called repeatedly, and the first reason counts. */
  #end(reason: Error | null): void {
    this.local.scope.abort();
    this.#endReason.resolve(reason);
  }

  /** Closes everything that the node runs, within a time limit. Returns the error that ended the node, if any. */
  async #shutDown(error: Error | null): Promise<Error | null> {
    const { scope, clock } = this.local;
    // After a failure, the agent may never return. Leave PostgreSQL to the guard, which stops a primary unless an agent
    // takes over within the grace period.
    if (error && this.#onStop === "keep") this.#onStop = "leave_to_guard";
    const timeoutMs = STOP_TIMEOUTS_MS[this.#onStop];
    if (await withTimeout(scope.close(), { clock, timeoutMs })) return error;
    const cause = error ? `. The shutdown was caused by: ${messageOf(error)}` : "";
    throw new Error(`Shutdown timed out after ${timeoutMs / 1000} s: check for an unresponsive disk${cause}`);
  }
}

async function createDataDirectory(path: string): Promise<void> {
  await createConfiguredDirectory("data_dir in [node]", path, async () => {
    await markDirectory(path);
    await Deno.mkdir(join(path, RAFT_DIRECTORY), { recursive: true, mode: 0o700 });
  });
}
