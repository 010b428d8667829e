import { createTasks, createWaker } from "../../base/mod.ts";
import { createBarrierPart, type WithBarrier } from "./barrier.ts";
import { createCheckpointsPart, type WithCheckpoints } from "./checkpoints.ts";
import { createConfigPart, type WithConfig } from "./configuring.ts";
import {
  createDurablePart,
  loadDurableState,
  type WithDurable,
} from "./durable_state_store.ts";
import { createSincePart, type WithSince } from "./durations.ts";
import { createFailuresPart, type WithFailures } from "./failures.ts";
import { createGuardPart, type WithGuard } from "./guarding.ts";
import { createJobsPart, type WithJobs } from "./job_runner.ts";
import { createObservedPart, type WithObserved } from "./latest_view.ts";
import { createContactPart, type WithContact } from "./leader_contact.ts";
import {
  createLogicalSlotsPart,
  type WithLogicalSlots,
} from "./logical_slots.ts";
import { createLoginCheckPart, type WithLoginCheck } from "./login_checks.ts";
import { createLoweringPart, type WithLowering } from "./lower_limits.ts";
import { createMaintenancePart, type WithMaintenance } from "./maintenance.ts";
import { createMemberTaskPart, type WithMemberTask } from "./member_tasks.ts";
import { createPostgresPart, type WithPostgres } from "./observe_postgres.ts";
import { createReplayPart, type WithReplay } from "./observe_standby.ts";
import { createPostmasterPart, type WithPostmaster } from "./orphans.ts";
import {
  createPasswordPart,
  loadMemberPassword,
  type WithPassword,
} from "./password_file.ts";
import { createPollingPart, type WithPolling } from "./poll_interval.ts";
import type { AgentOptions } from "./ports.ts";
import { createProbePart, type WithProbe } from "./probing.ts";
import { loadProvenConfig } from "./proven_config_store.ts";
import { createHbaPart, type WithHba } from "./reconcile_hba.ts";
import { createReportsPart, type WithReports } from "./report.ts";
import { createFilesPart, type WithFiles } from "./server_files.ts";
import { loadServerFiles } from "./server_files_store.ts";
import { createUpstreamPart, type WithUpstream } from "./upstream_activity.ts";
import { createWalSupplyPart, type WithWalSupply } from "./wal_supply.ts";
import { createUnloggedPart, type WithUnlogged } from "./unlogged.ts";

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
