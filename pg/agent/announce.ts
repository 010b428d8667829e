import { formatLsn } from "../../base/mod.ts";
import {
  type CommandResult,
  continuesTimeline,
  type Epoch,
  grantOf,
  newestRule,
  type Timeline,
} from "../cluster/mod.ts";
import { UNGRANTED } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { recordDataEpoch } from "./durable_state_store.ts";
import { commitBarrier } from "./primary_steps.ts";
import { recordRendered, updateServerFiles } from "./server_files.ts";

/** Proposes the new database as the cluster's. Only one founder is accepted (R34). */
export async function announceFounding(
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
export async function announcePromotion(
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
export async function tryBarrier(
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
export async function announceOpening(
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
