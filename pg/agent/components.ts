/**
 * Creates the components of an agent and connects them. Each depends only on those that are created before it.
 *
 * @module
 */
import { ClientRules } from "./config/client_rules.ts";
import { ClusterParameters } from "./config/parameters.ts";
import { ServerFiles } from "./config/server_files.ts";
import { Context } from "./core/context.ts";
import { CpuWait } from "./core/cpu_wait.ts";
import type { AgentHost } from "./core/machine.ts";
import type { AgentOptions } from "./core/ports.ts";
import { Reports } from "./core/reports.ts";
import { Store } from "./core/stores.ts";
import { LeaderContact } from "./observe/leader_contact.ts";
import { Observer } from "./observe/observer.ts";
import { Reachability } from "./observe/reachability.ts";
import { DatabaseBootstrap } from "./steps/bootstrap.ts";
import { Checkpoints } from "./steps/checkpoints.ts";
import { GuardKeeper } from "./steps/guard.ts";
import { Jobs } from "./steps/jobs.ts";
import { LogicalSlotSync } from "./steps/logical_slots.ts";
import { Membership } from "./steps/membership.ts";
import type { ServerParts } from "./steps/parts.ts";
import { Rebuild } from "./steps/rebuild.ts";
import { RejoinTracker } from "./steps/rejoin_state.ts";
import { ServerControl } from "./steps/server.ts";
import { ServerStarter } from "./steps/server_start.ts";
import { StartHistory } from "./steps/start_history.ts";
import { Streaming } from "./steps/streaming.ts";
import { OperatorTasks } from "./steps/tasks.ts";
import { Upgrading } from "./steps/upgrading.ts";
import { WalFetcher } from "./steps/wal_fetcher.ts";
import { Barrier } from "./takeover/barrier.ts";
import { TakeoverFailures } from "./takeover/failures.ts";
import { Promotion } from "./takeover/promotion.ts";
import { SyncStandbys } from "./takeover/sync_standbys.ts";

/** All components of one agent. */
export interface Components extends ServerParts {
  // Monitoring and client access.
  readonly cpuWait: CpuWait;
  readonly leader: LeaderContact;
  readonly rules: ClientRules;
  readonly reachability: Reachability;

  // Starting, stopping and replication.
  readonly server: ServerControl;
  readonly streaming: Streaming;
  readonly starter: ServerStarter;

  // Becoming the primary, and preparing for the next one.
  readonly syncStandbys: SyncStandbys;
  readonly promotion: Promotion;
  readonly barrier: Barrier;
  readonly takeoverFailures: TakeoverFailures;
  readonly checkpoints: Checkpoints;
  readonly logicalSlots: LogicalSlotSync;

  // Creating, repairing and replacing the data directory.
  readonly bootstrap: DatabaseBootstrap;
  readonly walFetcher: WalFetcher;
  readonly rebuild: Rebuild;
  readonly jobs: Jobs;
  readonly upgrading: Upgrading;

  // Registration with the cluster, and operators' requests.
  readonly membership: Membership;
  readonly tasks: OperatorTasks;
}

/** Loads the files of an earlier run, and creates the components. It starts no background work. */
export async function createComponents(options: AgentOptions, machine: AgentHost): Promise<Components> {
  const ctx = new Context(options, machine, await Store.open(machine));
  // Clean up an interrupted major upgrade before any component looks at the data directory.
  await ctx.upgrade.recover();
  const files = new ServerFiles(ctx);
  const parameters = new ClusterParameters(ctx, files);
  await parameters.load();
  await files.load();

  const cpuWait = new CpuWait(ctx);
  const reports = new Reports(ctx, cpuWait);
  const observer = new Observer(ctx, files, cpuWait);
  const starts = new StartHistory(ctx.clock, observer);
  const parts: ServerParts = { ctx, files, parameters, reports, observer, starts, guard: new GuardKeeper(ctx) };

  const server = new ServerControl(parts);
  const syncStandbys = new SyncStandbys(parts, server);
  const takeoverFailures = new TakeoverFailures(ctx);
  const barrier = new Barrier(parts, server, syncStandbys, takeoverFailures);

  const rejoin = new RejoinTracker(ctx);
  const bootstrap = new DatabaseBootstrap(ctx);
  const walFetcher = new WalFetcher(ctx, server, rejoin);
  const rebuild = new Rebuild(ctx, rejoin, { files, server, starts, walFetcher });
  const jobs = new Jobs(ctx, rejoin, { starts, bootstrap, rebuild });
  const membership = new Membership(ctx);
  return {
    ...parts,
    cpuWait,
    leader: new LeaderContact(ctx),
    rules: new ClientRules(ctx, files),
    reachability: new Reachability(ctx, cpuWait),
    server,
    streaming: new Streaming(parts),
    starter: new ServerStarter(parts, server),
    syncStandbys,
    promotion: new Promotion(parts, barrier, takeoverFailures),
    barrier,
    takeoverFailures,
    checkpoints: new Checkpoints(ctx),
    logicalSlots: new LogicalSlotSync(parts),
    bootstrap,
    walFetcher,
    rebuild,
    jobs,
    upgrading: new Upgrading(ctx, server, starts),
    membership,
    tasks: new OperatorTasks(ctx, { parameters, server, starts, jobs, membership }),
  };
}
