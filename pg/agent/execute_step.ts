import { dirname } from "node:path";
import {
  formatLsn,
  randomIdentity,
  syncPath,
  systemRandom,
} from "../../base/mod.ts";
import {
  type ClusterCommand,
  type CommandResult,
  continuesTimeline,
  type Epoch,
  grantOf,
  newestRule,
  type Timeline,
} from "../cluster/mod.ts";
import type { Instance, ShutdownCheckpoint } from "../instance/mod.ts";
import {
  type AgentStep,
  EMPTY_DURABLE_STATE,
  patchDurableState,
  UNGRANTED,
} from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { beginCheckpoint } from "./checkpoints.ts";
import {
  beginAdopt,
  beginClone,
  beginInitialize,
  beginRewind,
} from "./jobs.ts";
import { observeNode } from "./observe_node.ts";
import {
  applySlots,
  applySyncRule,
  commitBarrier,
  promoteToTimeline,
  proposeRetireRules,
  setLogins,
} from "./primary_steps.ts";
import { recordRendered, updateServerFiles } from "./server_files.ts";
import {
  catchUpFromSource,
  closeServer,
  cutUpstream,
  followUpstream,
  openServer,
  pledge,
  recoverFrom,
  setForeignDataAside,
  startClosedPrimary,
  startClosedStandby,
  unblockReplay,
} from "./standby_steps.ts";
import { stopServer } from "./stop_server.ts";
import { isManaged, recordDataEpoch, saveDurableState } from "./stores.ts";
import { fetchWal } from "./wal_supply.ts";

/**
 * Executes one step. An exception means that the step failed: the agent observes again, then retries or plans another
 * step.
 */
export async function executeStep(
  agent: AgentState,
  step: AgentStep,
): Promise<void> {
  switch (step.kind) {
    case "idle":
    case "await_leave":
    case "await_checkpoint":
    case "keep":
      return;
    case "pledge":
      return await pledge(agent, step.epoch);
    case "initialize":
      return beginInitialize(agent, step.attempt);
    case "adopt":
      return beginAdopt(agent, step.attempt);
    case "propose":
      return await propose(agent, step.command);
    case "announce_founding":
      return await announceFounding(agent, step.attempt);
    case "move_aside":
      return await setForeignDataAside(agent, step.why);
    case "stop":
      return await stopServer(agent, step.mode, step.why);
    case "start":
      return await startClosedStandby(agent);
    case "start_primary":
      return await startClosedPrimary(agent, step.rule);
    case "cut_upstream":
      return await cutUpstream(agent, step.pledge);
    case "follow":
      return await followUpstream(agent, step.epoch, step.upstream);
    case "recover_from":
      return await recoverFrom(agent, step.epoch, step.upstream);
    case "catch_up":
      return await catchUpFromSource(agent, step);
    case "close":
      return await closeServer(agent);
    case "open":
      return await openServer(agent);
    default:
      return await executeEpochStep(agent, step);
  }
}

type EpochStep = Extract<
  AgentStep,
  {
    kind:
      | "set_rule"
      | "set_slots"
      | "set_logins"
      | "unblock_replay"
      | "fetch_wal"
      | "own"
      | "promote"
      | "announce_promotion"
      | "barrier"
      | "announce_opening"
      | "retire_rules"
      | "checkpoint"
      | "rewind"
      | "clone";
  }
>;

async function executeEpochStep(
  agent: AgentState,
  step: EpochStep,
): Promise<void> {
  switch (step.kind) {
    case "set_rule":
      return await applySyncRule(agent, step.rule);
    case "set_slots":
      return await applySlots(agent, step.wanted);
    case "set_logins":
      return await setLogins(agent, step);
    case "unblock_replay":
      return await unblockReplay(agent);
    case "fetch_wal":
      return await fetchWal(agent, step);
    case "own":
      return await recordDataEpoch(agent, step.epoch);
    case "promote":
      return await promoteAndAnnounce(agent, step.timeline);
    case "announce_promotion":
      return await announcePromotion(agent, step.epoch, step.timeline);
    case "barrier":
      return await commitBarrier(agent, step.rule, step.seeWaiting);
    case "announce_opening":
      return await announceOpening(agent, step.epoch, step.rule);
    case "retire_rules":
      return await proposeRetireRules(agent, step);
    case "checkpoint":
      return beginCheckpoint(agent, step.handover);
    case "rewind":
      return beginRewind(agent, step);
    case "clone":
      return beginClone(agent, step);
  }
}

/** Promotes, and announces the promotion without waiting for the next observation. */
async function promoteAndAnnounce(
  agent: AgentState,
  timeline: Timeline,
): Promise<void> {
  const promoted = promoteToTimeline(agent, timeline);
  const barrier = tryBarrier(agent, promoted);
  try {
    await promoted;
    await Promise.all([
      announcePromotion(agent, agent.durable.saved.epoch, timeline),
      observeNode(agent),
    ]);
  } finally {
    await barrier;
  }
}

async function propose(
  agent: AgentState,
  command: ClusterCommand,
): Promise<void> {
  const result = await agent.options.ports.propose(command);
  if (result.kind === "refused") {
    throw new Error(`The cluster refused "${command.type}": ${result.why}`);
  }
}

/** Proposes the new database as the cluster's. Only one founder is accepted (R34). */
async function announceFounding(
  agent: AgentState,
  attempt: number,
): Promise<void> {
  const { instance, ports, id, log } = agent.options;
  const { incarnation } = agent.durable.saved;
  const data = await instance.inspect();
  if (data.kind !== "present" || incarnation === null) {
    throw new Error("The new database is missing from the data directory");
  }
  const result = await ports.propose({
    type: "found",
    founder: id,
    attempt,
    systemId: data.systemId,
    incarnation,
    parameters: Object.fromEntries(
      [...agent.options.parameters].map(([name, value]) => [
        name.toLowerCase(),
        value,
      ]),
    ),
    cluster: agent.options.cluster,
    hba: agent.options.hba,
    timeline: await instance.newestTimeline() + 1,
    isAdopted: agent.durable.saved.adopted === data.systemId,
    atMs: ports.wallMs(),
  });
  if (result.kind === "done") {
    log("info", `Founded the database ${data.systemId}`);
  }
}

/** Commits the fork point of the new timeline. Later positions belong to this epoch (R14). */
async function announcePromotion(
  agent: AgentState,
  epoch: Epoch,
  timeline: Timeline,
): Promise<void> {
  const { instance, ports, id } = agent.options;
  const { incarnation } = agent.durable.saved;
  const grant = grantOf(ports.state(), epoch);
  const history = grant && continuesTimeline(ports.state(), grant)
    ? { switchLsn: grant.startLsn }
    : await instance.history(timeline);
  if (!history || incarnation === null) {
    throw new Error(`There is no history of timeline ${timeline}`);
  }
  if (history.switchLsn < (grant?.startLsn ?? 0)) {
    await recordDataEpoch(agent, UNGRANTED);
    throw new Error(
      `Recovery ended at ${
        formatLsn(history.switchLsn)
      }, before the position that won the epoch: check this node's disk`,
    );
  }
  const result = await ports.propose({
    type: "promoted",
    epoch,
    winner: { id, incarnation },
    switchLsn: history.switchLsn,
    atMs: ports.wallMs(),
  });
  if (result.kind === "refused") throw new Error(result.why);
}

/** Tries the barrier as soon as the promotion is done, beside its announcement. If it fails, a later step retries. */
async function tryBarrier(
  agent: AgentState,
  promoted: Promise<void>,
): Promise<void> {
  const rule = newestRule(agent.options.ports.state());
  const isKnown = rule !== null && agent.files.rendered.rule === rule.number &&
    !agent.files.mayHaveBeenEmpty && rule.standbys.length >= rule.required;
  if (!isKnown) return;
  await commitBarrier(agent, rule, false, promoted).catch(() => {});
}

/** Commits `opened` after k standbys hold the barrier commit. PostgreSQL accepts clients only after that (R20). */
async function announceOpening(
  agent: AgentState,
  epoch: Epoch,
  rule: number,
): Promise<void> {
  const { ports, id, clock } = agent.options;
  const { incarnation } = agent.durable.saved;
  if (incarnation === null) {
    throw new Error("This node has no valid data directory");
  }
  const nowMs = clock.nowMs();
  const wallMs = ports.wallMs();
  const sinceMs = nowMs - agent.barrier.passedAtMs;
  const proposed = ports.propose({
    type: "opened",
    epoch,
    winner: { id, incarnation },
    rule,
    barrierAtMs: Math.round(wallMs - sinceMs),
    gapMs: gapOf(agent, epoch, wallMs),
    atMs: wallMs,
  });
  await openOnce(agent, proposed);
}

/** Writes the open pg_hba.conf while the proposal is pending, but reloads only after it is committed. */
async function openOnce(
  agent: AgentState,
  proposed: Promise<CommandResult>,
): Promise<void> {
  recordRendered(agent, { hba: null });
  const [result] = await Promise.all([
    proposed,
    updateServerFiles(agent, { hba: "open" }),
  ]);
  if (result.kind === "refused") throw new Error(result.why);
  await agent.options.instance.reload({ settle: false });
  recordRendered(agent, { hba: "open" });
  agent.options.log(
    "info",
    `Open as primary (epoch ${agent.durable.saved.epoch})`,
  );
}

/** How long writes were unavailable; null at bootstrap. */
function gapOf(
  { options: { ports } }: AgentState,
  epoch: Epoch,
  wallMs: number,
): number | null {
  const record = ports.state().history.find((one) => one.epoch === epoch);
  if (!record || record.kind === "founding") return null;
  return Math.max(0, Math.round(wallMs - record.lostAtMs));
}

/**
 * Makes a standby's data the copy of a node that has never run. It holds exactly the WAL from which the adopted primary
 * starts epoch 1, so it gets the state of a clone in that epoch. It cannot found the cluster, and counts for nothing
 * until it is registered (R3). Does nothing for a node that has a state.
 *
 * @param instance The stopped standby.
 * @param directory The directory of the agent's durable state.
 * @param end Where the primary has stopped. Nothing but its adoption may start it again.
 */
export async function keepAdoptedStandby(
  instance: Instance,
  directory: string,
  end: ShutdownCheckpoint,
): Promise<void> {
  if (await isManaged(directory)) return;
  await instance.adoptStandby(end, { isDryRun: false });
  const incarnation = randomIdentity(systemRandom());
  await instance.writeMark(String(incarnation));
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 });
  await syncPath(dirname(directory));
  await saveDurableState(
    directory,
    patchDurableState(EMPTY_DURABLE_STATE, { incarnation, epoch: 1 }),
  );
}
