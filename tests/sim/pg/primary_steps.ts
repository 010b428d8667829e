import {
  applicationName,
  type Copy,
  copyOfName,
  mustReconnect,
  PLACEHOLDER_LIST,
  synchronousStandbyNames,
  type SyncRule,
} from "../../../pg/cluster/mod.ts";
import type { AgentStep } from "../../../pg/policy/mod.ts";
import { randomBetween, traceLine } from "../raft/mod.ts";
import { writeProbe } from "./commit.ts";
import {
  commitCommand,
  DEADLINE_MS,
  requireSimServer,
  type SimCoroutine,
  type SimStepContext,
  StepFailed,
  waitInStep,
} from "./coroutine.ts";
import { requireSql } from "./locks.ts";
import { appliedSimState, type PgProcess } from "./node.ts";
import { reloadSimServer } from "./server.ts";
import { endSender } from "./streaming.ts";
import { flushedBy, isPlaceholder, parseSimSyncList } from "./waits.ts";

/** Sets `synchronous_standby_names` to a sync rule or the placeholder. */
export function* performSetRule(context: SimStepContext, rule: SyncRule | null): SimCoroutine {
  const { node, sim, agent } = context;
  const proc = requireSimServer(context);
  const text = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
  yield 1;
  if (text === "") agent.mayHaveBeenEmpty = true;
  node.disk.syncList = text;
  reloadSimServer(sim, node);
  // Before a promotion, the signal is enough (R37).
  if (proc.mode === "primary" || rule === null) yield* requireSql(context);
  const wanted = parseSimSyncList(text);
  yield* waitInStep(
    context,
    () => proc.list.required === wanted.required && proc.list.names.join() === wanted.names.join(),
    "Reloading the list",
  );
  if (rule) endOldSenders(context, rule, proc);
  agent.rendered = { ...agent.rendered, rule: rule?.number ?? 0 };
}

/** Ends the walsenders that could still release a commit under the previous list (R18). */
function endOldSenders({ sim, agent }: SimStepContext, rule: SyncRule, proc: PgProcess): void {
  for (const stream of [...proc.senders]) {
    const named = copyOfName(stream.name);
    if (named && mustReconnect(appliedSimState(sim, agent), rule, named.copy)) {
      endSender(stream);
    }
  }
}

/** Waits until k standbys flush a barrier commit. With `seeWaiting`, first checks that commits wait (T8, R20). */
export function* performBarrier(context: SimStepContext, rule: SyncRule, seeWaiting: boolean): SimCoroutine {
  const { node, sim, agent } = context;
  const proc = requireSimServer(context);
  yield* requireSql(context);
  if (seeWaiting) {
    yield* performSetRule(context, null);
    yield* seeOneWaiting(context, proc);
    agent.mayHaveBeenEmpty = false;
    yield* performSetRule(context, rule);
  }
  yield randomBetween(sim.world, 0.5, 5);
  if (node.proc !== proc) throw new StepFailed("PostgreSQL has stopped");
  const lsn = writeProbe(sim, node, proc);
  const names = rule.standbys.map((copy) => applicationName(copy, rule.epoch));
  yield* waitInStep(context, () => flushedBy(proc, names, lsn) >= rule.required, "The barrier");
  if (node.proc !== proc) throw new StepFailed("PostgreSQL has stopped");
  traceLine(sim.world, () => `${node.id} barrier of rule ${rule.number} stands`);
  agent.barrier = rule.number;
}

function* seeOneWaiting(context: SimStepContext, proc: PgProcess): SimCoroutine {
  const { node, sim } = context;
  const endMs = sim.world.nowMs + DEADLINE_MS;
  for (;;) {
    if (node.proc !== proc) throw new StepFailed("PostgreSQL has stopped");
    writeProbe(sim, node, proc);
    // If the probe returns without waiting, the list is not in effect yet.
    if (proc.isListDefined && isPlaceholder(proc.list)) break;
    if (sim.world.nowMs > endMs) throw new StepFailed("No commit waits");
    yield 20;
  }
}

/** Retires all sync rules older than the one that passed the barrier (R18). */
export function* performRetireRules(
  context: SimStepContext,
  { epoch, rule }: Extract<AgentStep, { kind: "retire_rules" }>,
  primary: Copy,
): SimCoroutine {
  yield 3;
  yield* commitCommand(context, { type: "retire_rules", epoch, primary, rule: rule.number });
}
