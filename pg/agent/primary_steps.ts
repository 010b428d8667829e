import {
  copyOfName,
  grantOf,
  hasCopy,
  isRuleChanging,
  mustReconnect,
  PLACEHOLDER_LIST,
  stallTimeoutMs,
  synchronousStandbyNames,
  type SyncRule,
  type Timeline,
} from "../cluster/mod.ts";
import { InstanceError } from "../instance/mod.ts";
import type { AgentStep } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { holdGuard } from "./guarding.ts";
import { OBSERVE_TIMEOUT_MS, recordBarrier } from "./latest_view.ts";
import { tryPromoteWithLowerLimits } from "./lower_limits.ts";
import { recordLogins, recordSlots } from "./observe_postgres.ts";
import { whilePromoting } from "./observe_standby.ts";
import { recordAcknowledgedCommit } from "./probing.ts";
import {
  reconcileLogin,
  recordRendered,
  reloadSettings,
  setMayHaveBeenEmpty,
  updateServerFiles,
} from "./server_files.ts";
import { closeServer } from "./standby_steps.ts";
import { recordDataEpoch } from "./stores.ts";
import { pollAgentCondition } from "./timing.ts";

/** How long a promotion may take before it counts as failed. */
const PROMOTE_TIMEOUT_MS = 10_000;
/** How long one try of the barrier lasts. */
const BARRIER_TIMEOUT_MS = 2000;
/** How long a commit has to be seen waiting. */
const SEE_WAITING_TIMEOUT_MS = 5000;
/** How often the barrier's holders are counted. */
const BARRIER_POLL_MS = 2;
/** How long roles may take to be changed, and sessions under them to end. */
const LOGINS_TIMEOUT_MS = 5000;

/** Has the server follow a rule: the placeholder for null (R18, R20). */
export async function applySyncRule(
  agent: AgentState,
  rule: SyncRule | null,
): Promise<void> {
  const { log } = agent.options;
  const names = rule === null
    ? PLACEHOLDER_LIST
    : synchronousStandbyNames(rule);
  const isTakeover = rule !== null &&
    agent.observed.view?.server.kind === "standby";
  if (isTakeover) return await preparePromotion(agent, rule, names);
  const changed = await updateServerFiles(agent, { names });
  // The list in effect is unknown until the reload is confirmed.
  if (changed) recordRendered(agent, { rule: null });
  if (agent.files.rendered.rule === null) await reloadSettings(agent);
  if (names === "") setMayHaveBeenEmpty(agent, true);
  if (rule) await endOldSenders(agent, rule);
  recordRendered(agent, { rule: rule?.number ?? 0 });
  if (rule && changed) log("info", `Commits wait for ${names || "nobody"}`);
}

/**
 * Prepares the promotion concurrently, because writes are down: sync rule and closing in one reload, the fillers, and
 * the data's epoch (R17, R19, R22).
 */
async function preparePromotion(
  agent: AgentState,
  rule: SyncRule,
  names: string,
): Promise<void> {
  const { instance, ports, log } = agent.options;
  const grant = grantOf(ports.state(), rule.epoch);
  await Promise.all([
    recordDataEpoch(agent, rule.epoch),
    closeServer(agent, { names }),
    grant ? instance.createFillerHistory(grant.timeline) : null,
  ]);
  if (names === "") setMayHaveBeenEmpty(agent, true);
  recordRendered(agent, { rule: rule.number });
  log("info", `Commits will wait for ${names || "nobody"}`);
}

/**
 * Terminates walsenders that may still use the old list. Commits that they released must precede the barrier, or it
 * would not prove that the new rule's standbys hold them (R18, R20).
 */
async function endOldSenders(agent: AgentState, rule: SyncRule): Promise<void> {
  const { ports, instance } = agent.options;
  const state = ports.state();
  if (!isRuleChanging(state)) return;
  const seen = await instance.observe({ timeoutMs: OBSERVE_TIMEOUT_MS });
  const names = seen.replication.map(({ name }) => name).filter((name) => {
    const named = copyOfName(name);
    return named !== null && mustReconnect(state, rule, named.copy);
  });
  await instance.endWalSenders(names);
}

/** Makes the slots of all others, and drops those of members that left (T23). */
export async function applySlots(
  agent: AgentState,
  wanted: readonly string[],
): Promise<void> {
  await agent.options.instance.setSlots(wanted);
  recordSlots(agent, wanted);
}

/** Enables the members' replication roles and disconnects unwanted ones. */
export async function setLogins(
  agent: AgentState,
  { members }: Extract<AgentStep, { kind: "set_logins" }>,
): Promise<void> {
  // pg_hba.conf must admit the roles before the report says so.
  await reconcileLogin(agent);
  const { instance, log } = agent.options;
  const posing = await instance.setReplicationRoles(
    members,
    { timeoutMs: LOGINS_TIMEOUT_MS },
  );
  for (const role of posing) {
    log(
      "error",
      `The role ${role} streamed under the name of a member, as if it were a standby: its session was ended, and it may not stream any more (NOREPLICATION). See docs/security.md`,
    );
  }
  recordLogins(agent, {
    roles: agent.observed.view?.server.kind === "primary"
      ? members
      : agent.postgres.logins.roles,
    users: [],
  });
}

/** Promotes to the timeline of the grant (R17, R19). The guard begins while PostgreSQL is busy with it (R8). */
export async function promoteToTimeline(
  agent: AgentState,
  timeline: Timeline,
): Promise<void> {
  const { instance, ports, log } = agent.options;
  if (await tryPromoteWithLowerLimits(agent, timeline)) return;
  await instance.createFillerHistory(timeline);
  const timeoutMs = Math.max(PROMOTE_TIMEOUT_MS, stallTimeoutMs(ports.state()));
  await whilePromoting(
    agent,
    () => instance.promote({ timeoutMs, meanwhile: () => holdGuard(agent) }),
  );
  log("info", `Promoted to timeline ${timeline}`);
}

/**
 * Passes the barrier: a synchronous commit returns, and k of the rule's copies are seen to hold it. That
 * it returns proves nothing by itself (T8), so where the list may have been empty a commit must first be
 * seen waiting under the placeholder (R20).
 */
export async function commitBarrier(
  agent: AgentState,
  rule: SyncRule,
  seeWaiting: boolean,
  after?: Promise<void>,
): Promise<void> {
  const { instance, log } = agent.options;
  if (seeWaiting) {
    await applySyncRule(agent, null);
    const timeoutMs = SEE_WAITING_TIMEOUT_MS;
    if (!await instance.isCommitWaiting({ timeoutMs })) {
      throw new Error("No commit was seen waiting under the placeholder name");
    }
    setMayHaveBeenEmpty(agent, false);
    log("info", "A commit was seen waiting under the placeholder name");
    await applySyncRule(agent, rule);
  }
  const { lsn } = await instance.barrier({
    timeoutMs: BARRIER_TIMEOUT_MS,
    after,
  }).catch((error) => {
    if (!(error instanceof InstanceError) || error.code !== "timeout") {
      throw error;
    }
    throw new Error("Its first commit waits for a standby to confirm it");
  });
  await pollAgentCondition(agent, {
    what: `${rule.required} standbys hold the barrier`,
    timeoutMs: BARRIER_TIMEOUT_MS,
    everyMs: BARRIER_POLL_MS,
    holds: async () => await countHolders(agent, rule, lsn) >= rule.required,
  });
  recordBarrier(agent, rule.number);
  recordAcknowledgedCommit(agent);
  log("info", `The barrier of rule ${rule.number} has passed`);
}

async function countHolders(
  agent: AgentState,
  rule: SyncRule,
  lsn: number,
): Promise<number> {
  if (rule.required === 0) return 0;
  const { instance } = agent.options;
  const seen = await instance.observe({ timeoutMs: OBSERVE_TIMEOUT_MS });
  const holders = new Set<string>();
  for (const { name, flushLsn } of seen.replication) {
    const named = copyOfName(name);
    if (named?.epoch !== rule.epoch || (flushLsn ?? 0) < lsn) continue;
    if (hasCopy(rule.standbys, named.copy)) holders.add(name);
  }
  return holders.size;
}

/** Retires all rules before the one that is proved (R18). */
export async function proposeRetireRules(
  { options: { ports } }: AgentState,
  { epoch, rule }: Extract<AgentStep, { kind: "retire_rules" }>,
): Promise<void> {
  const { primary, number } = rule;
  await ports.propose({ type: "retire_rules", epoch, primary, rule: number });
}
