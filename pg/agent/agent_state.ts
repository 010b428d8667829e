import { createTasks, createWaker } from "../../base/mod.ts";
import { createCheckpointsPart, type WithCheckpoints } from "./checkpoints.ts";
import { createConfigPart, type WithConfig } from "./configuring.ts";
import {
  createGuardPart,
  createPollingPart,
  type WithGuard,
  type WithPolling,
} from "./guarding.ts";
import {
  createJobsPart,
  createPostmasterPart,
  type WithJobs,
  type WithPostmaster,
} from "./job_runner.ts";
import {
  createBarrierPart,
  createContactPart,
  createFailuresPart,
  createObservedPart,
  createUnloggedPart,
  type WithBarrier,
  type WithContact,
  type WithFailures,
  type WithObserved,
  type WithUnlogged,
} from "./latest_view.ts";
import {
  createLogicalSlotsPart,
  type WithLogicalSlots,
} from "./logical_slots.ts";
import { createLoweringPart, type WithLowering } from "./lower_limits.ts";
import { createMaintenancePart, type WithMaintenance } from "./maintenance.ts";
import { createMemberTaskPart, type WithMemberTask } from "./member_tasks.ts";
import { createPostgresPart, type WithPostgres } from "./observe_postgres.ts";
import {
  createReplayPart,
  createUpstreamPart,
  type WithReplay,
  type WithUpstream,
} from "./observe_standby.ts";
import type { AgentOptions } from "./ports.ts";
import { createProbePart, type WithProbe } from "./probing.ts";
import { createHbaPart, type WithHba } from "./reconcile_hba.ts";
import { createReportsPart, type WithReports } from "./report.ts";
import {
  createFilesPart,
  createLoginCheckPart,
  type WithFiles,
  type WithLoginCheck,
} from "./server_files.ts";
import {
  createDurablePart,
  createPasswordPart,
  loadDurableState,
  loadMemberPassword,
  loadProvenConfig,
  loadServerFiles,
  type WithDurable,
  type WithPassword,
} from "./stores.ts";
import { createSincePart, type WithSince } from "./timing.ts";
import { createWalSupplyPart, type WithWalSupply } from "./wal_supply.ts";

/**
 * The agent's in-memory state. Each part has one owner: the file that declares its `With…` interface. Only the owner
 * writes the part; other files read it or call the owner. An owner's interface extends those of the parts it uses.
 */
export type AgentState =
  & WithBarrier
  & WithCheckpoints
  & WithConfig
  & WithContact
  & WithDurable
  & WithFailures
  & WithFiles
  & WithGuard
  & WithHba
  & WithJobs
  & WithLogicalSlots
  & WithLoginCheck
  & WithLowering
  & WithMaintenance
  & WithMemberTask
  & WithObserved
  & WithPassword
  & WithPolling
  & WithPostgres
  & WithPostmaster
  & WithProbe
  & WithReplay
  & WithReports
  & WithSince
  & WithUnlogged
  & WithUpstream
  & WithWalSupply;

/** Creates the agent's state from the files that an earlier agent has left. */
export async function loadAgentState(
  options: AgentOptions,
): Promise<AgentState> {
  const { directory, instance, clock } = options;
  const password = await loadMemberPassword(directory);
  const saved = await loadDurableState(directory);
  const nowMs = clock.nowMs();
  return {
    options,
    stopping: new AbortController(),
    waker: createWaker(clock),
    tasks: createTasks(),
    observed: createObservedPart(),
    durable: createDurablePart(saved),
    password: createPasswordPart(password),
    failures: createFailuresPart(),
    guard: createGuardPart(),
    contact: createContactPart(nowMs),
    jobs: createJobsPart(nowMs),
    config: createConfigPart(await loadProvenConfig(directory)),
    lowering: createLoweringPart(),
    loginCheck: createLoginCheckPart(),
    hba: createHbaPart(await instance.acceptedRules()),
    files: createFilesPart(await loadServerFiles(directory), nowMs),
    barrier: createBarrierPart(),
    checkpoints: createCheckpointsPart(),
    polling: createPollingPart(nowMs),
    reports: createReportsPart(),
    probe: createProbePart(nowMs),
    postmaster: createPostmasterPart(),
    upstream: createUpstreamPart(nowMs),
    replay: createReplayPart(),
    postgres: createPostgresPart(),
    since: createSincePart(nowMs),
    logicalSlots: createLogicalSlotsPart(nowMs),
    maintenance: createMaintenancePart(nowMs),
    memberTask: createMemberTaskPart(),
    unlogged: createUnloggedPart(),
    walSupply: createWalSupplyPart(nowMs),
  };
}
