import { randomIdentity } from "../../base/mod.ts";
import { type Epoch, type MemberId, slotName } from "../cluster/mod.ts";
import type { AgentStep, DivergedWal } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import {
  prepareToKeepOldData,
  recordCopyProgress,
  recordFailedRewind,
  setMustClone,
  startJob,
} from "./job_runner.ts";
import { forgetServer } from "./stop_server.ts";
import { loginOf, updateDurableState } from "./stores.ts";
import { restoreSegment } from "./wal_supply.ts";

/** How long a rewind may take. */
const REWIND_TIMEOUT_MS = 3_600_000;

/** Creates the database in the background. */
export function beginInitialize(agent: AgentState, attempt: number): void {
  startJob(agent, { kind: "initialize", epoch: 0 }, async () => {
    const { instance, random, log, adopt } = agent.options;
    if (adopt) {
      throw new Error(
        "This node has no database to adopt: give adopt in [cluster] the same value on all nodes",
      );
    }
    log("info", "Making a new database with initdb");
    const firstContent = await agent.options.firstContent();
    // After a crash, this marks the directory as this node's unfinished work.
    await updateDurableState(agent, { incarnation: null, founding: attempt });
    await instance.initialize({ firstContent });
    const incarnation = randomIdentity(random);
    await instance.writeMark(String(incarnation));
    await updateDurableState(agent, {
      incarnation,
      // The data starts epoch 1, if that is granted.
      epoch: 1,
      upstream: null,
      founding: attempt,
    });
  });
}

/** Adopts the existing database in place. */
export function beginAdopt(agent: AgentState, attempt: number): void {
  startJob(agent, { kind: "adopt", epoch: 0 }, async () => {
    const { instance, random, log } = agent.options;
    const data = await instance.inspect();
    if (data.kind !== "present") throw new Error("There is nothing to adopt");
    log("info", `Adopting the database ${data.systemId}`, { attempt });
    const resumes = agent.durable.saved.adopted === data.systemId;
    // Record the adoption first, so that it resumes after a crash.
    await updateDurableState(agent, {
      incarnation: null,
      adopted: data.systemId,
    });
    await instance.adopt({ resumes });
    const incarnation = randomIdentity(random);
    await instance.writeMark(String(incarnation));
    await updateDurableState(agent, { incarnation, epoch: 1, upstream: null });
  });
}

/** Takes a new copy of the primary's data; the old one is kept until the new one streams (R4, R29). */
export function beginClone(
  agent: AgentState,
  { epoch, source, lost }: Extract<AgentStep, { kind: "clone" }>,
): void {
  startJob(agent, { kind: "clone", epoch }, async (signal) => {
    const { instance, ports, random, log } = agent.options;
    const state = ports.state();
    const from = copySource(agent, epoch) ?? source;
    const address = addressOf(agent, from);
    log("info", `Cloning from node ${from}`);
    await prepareToKeepOldData(agent);
    if (await instance.isOccupied()) await instance.stop("fast");
    forgetServer(agent);
    if (lost) await reportDiscardedWal(agent, epoch, lost);
    // The old copy receives no more WAL, but counts until it is replaced (R12).
    await updateDurableState(agent, { upstream: null });
    await instance.clone({
      source: address,
      ...loginOf(agent),
      systemId: state.systemId,
      slotName: slotName(agent.options.id),
      keepOld: true,
      // The directory is about to be replaced and must lose its incarnation (R3).
      beforeReplacing: () =>
        updateDurableState(agent, {
          incarnation: null,
          epoch: 0,
          upstream: null,
        }),
      signal,
      onProgress: (doneBytes, totalBytes) =>
        recordCopyProgress(agent, { doneBytes, totalBytes }),
      copyFromArchive: (staging) =>
        ports.copyFromArchive(epoch, staging, signal),
      openBackup: (signal) => ports.openBackup(from, signal),
    });
    const incarnation = randomIdentity(random);
    await instance.writeMark(String(incarnation));
    await updateDurableState(agent, {
      incarnation,
      epoch,
      upstream: null,
      rewound: 0,
      founding: 0,
    });
    setMustClone(agent, false);
    log("info", `Cloned from node ${from}`);
  });
}

/**
 * A `clonefrom` standby that streams in this epoch and so shares the primary's history. Null if there is none or
 * after a failure: the primary is then the source.
 */
function copySource(
  { options: { ports, id: ownId }, failures }: AgentState,
  epoch: Epoch,
): MemberId | null {
  if (failures.count > 0) return null;
  const fit = [...ports.state().members.values()].find(({ id, tags }) =>
    id !== ownId && tags.clonefrom && ports.isStreaming(id, epoch)
  );
  return fit?.id ?? null;
}

/** Rewinds diverged WAL in the background. The incarnation stays (R29). */
export function beginRewind(
  agent: AgentState,
  step: Extract<AgentStep, { kind: "rewind" }>,
): void {
  const { epoch, source, lost } = step;
  startJob(agent, { kind: "rewind", epoch }, async (signal) => {
    const { instance, log } = agent.options;
    const address = addressOf(agent, source);
    log("info", `Rewinding to node ${source}`);
    await instance.stop("fast");
    forgetServer(agent);
    await reportDiscardedWal(agent, epoch, lost);
    const result = await instance.rewind({
      ...loginOf(agent),
      source: address,
      timeoutMs: REWIND_TIMEOUT_MS,
      restoreWal: (lsn) => restoreSegment(agent, epoch, lsn),
      signal,
    });
    if (result.kind === "failed") {
      recordFailedRewind(agent, epoch);
      log("warning", `The rewind failed, a clone follows: ${result.why}`);
      return;
    }
    await instance.writeMark(String(agent.durable.saved.incarnation));
    // The data is now on the epoch's history: WAL after the fork point comes from the source.
    await updateDurableState(agent, { epoch, upstream: null, rewound: epoch });
    log("info", `Rewound to node ${source}`);
  });
}

function addressOf(
  { options: { ports } }: AgentState,
  id: MemberId,
): { host: string; port: number } {
  const member = ports.state().members.get(id);
  if (!member) throw new Error(`Node ${id} is no data member`);
  return { host: member.host, port: member.port };
}

/** Reports the discarded WAL for the history (R29). */
async function reportDiscardedWal(
  agent: AgentState,
  epoch: Epoch,
  { sinceLsn, mayBeAcknowledged }: DivergedWal,
): Promise<void> {
  const { instance, ports, id, log } = agent.options;
  const count = await instance.countDiscardedWal(sinceLsn) ??
    { bytes: null, commits: null };
  if (mayBeAcknowledged && count.commits !== 0) {
    log(
      "warning",
      "Possibly lost: discarding WAL that the new primary does not have, and whose commits may have been acknowledged",
      { ...count },
    );
  } else {
    log("info", "Discarding WAL whose commits were never acknowledged", {
      ...count,
    });
  }
  await ports.propose({
    type: "gave_up",
    id,
    epoch,
    ...count,
    mayBeAcknowledged,
  });
}
