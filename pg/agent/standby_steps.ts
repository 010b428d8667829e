import { messageOf } from "../../base/mod.ts";
import {
  applicationName,
  type Epoch,
  type MemberId,
  PLACEHOLDER_LIST,
  slotName,
  synchronousStandbyNames,
  type SyncRule,
  UNCOUNTED,
} from "../cluster/mod.ts";
import { admitsNoQuery, InstanceError } from "../instance/mod.ts";
import type { AgentStep, UpstreamMember } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import {
  configureStart,
  markStartPending,
  revertToProvenConfig,
} from "./configuring.ts";
import { holdGuard } from "./guarding.ts";
import {
  forgetBarrier,
  isServerAnswering,
  OBSERVE_TIMEOUT_MS,
  recordStart,
} from "./latest_view.ts";
import { recordNewUpstream, resumeReplay } from "./observe_standby.ts";
import {
  recordRendered,
  setMayHaveBeenEmpty,
  updateServerFiles,
} from "./server_files.ts";
import { forgetServer, stopServer } from "./stop_server.ts";
import { recordDataEpoch, updateDurableState } from "./stores.ts";

/** How long the walreceiver has to end. */
const CUT_TIMEOUT_MS = 5000;
/** The pause between two looks at a replay that is nearly done, and at one that has more than a megabyte left. */
const REPLAY_POLL_MS = { short: 2, long: 20 };

/** How long sessions have to end. */
const END_SESSIONS_TIMEOUT_MS = 5000;
/** How long to wait for a start. If recovery takes longer, the agent's loop continues. */
const START_TIMEOUT_MS = 3000;
/** A primary's start needs no recovery. Afterwards `standby.signal` is back, so it must have looked for that file. */
const PRIMARY_START_TIMEOUT_MS = 15_000;
/** The same after a rewind, when PostgreSQL may need to stream before it accepts queries. */
const REWOUND_START_TIMEOUT_MS = 300;

/** Pledges to obey no older epoch (R12). */
export async function pledge(agent: AgentState, epoch: Epoch): Promise<void> {
  if (epoch > agent.durable.saved.pledge) {
    await updateDurableState(agent, { pledge: epoch });
  }
}

/** Starts it as a closed standby without upstream, with the placeholder in its list (R5, R12, R25). */
export async function startClosedStandby(agent: AgentState): Promise<void> {
  const { instance } = agent.options;
  if (await instance.isOccupied()) await instance.stop("immediate");
  await agent.unlogged.listing;
  const timeoutMs = agent.durable.saved.rewound > 0
    ? REWOUND_START_TIMEOUT_MS
    : START_TIMEOUT_MS;
  await startClosed(agent, null, () => instance.start({ timeoutMs }));
}

/** Starts it as a closed primary. Its epoch is on disk before it writes WAL (R42). */
export async function startClosedPrimary(
  agent: AgentState,
  rule: SyncRule,
): Promise<void> {
  const { instance } = agent.options;
  await recordDataEpoch(agent, rule.epoch);
  await startClosed(
    agent,
    rule,
    () => instance.startAsPrimary({ timeoutMs: PRIMARY_START_TIMEOUT_MS }),
  );
  await holdGuard(agent);
}

async function startClosed(
  agent: AgentState,
  rule: SyncRule | null,
  start: () => Promise<void>,
): Promise<void> {
  const { log } = agent.options;
  const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
  const rendered = {
    hba: "closed",
    rule: rule?.number ?? 0,
    upstream: null,
  } as const;
  await configureStart(agent);
  await updateServerFiles(agent, { upstream: null, names, hba: "closed" });
  // The server may come up although its start reports an error, as on a full disk.
  recordRendered(agent, rendered);
  await updateDurableState(agent, { upstream: null });
  log(
    "info",
    `Starting PostgreSQL as a closed ${rule ? "primary" : "standby"}`,
  );
  markStartPending(agent);
  try {
    await start();
  } catch (error) {
    const code = error instanceof InstanceError ? error.code : null;
    const isReverted = code === "start_failed" &&
      await revertToProvenConfig(agent, messageOf(error));
    if (code === "start_failed" && !isReverted) recordStart(agent, "failed");
    if (code !== "timeout") throw error;
    log("info", "PostgreSQL is still starting");
  }
  forgetServer(agent);
  recordRendered(agent, rendered);
  // The list was in the files before the server came up (T8).
  setMayHaveBeenEmpty(agent, names === "");
}

/** Ends the stream for good, and sees the walreceiver gone: nothing is acknowledged after this (R12, T13). */
export async function cutUpstream(
  agent: AgentState,
  pledge = 0,
): Promise<void> {
  const { instance } = agent.options;
  await updateServerFiles(agent, { upstream: null });
  recordRendered(agent, { upstream: null });
  await instance.stopReceiving({ timeoutMs: CUT_TIMEOUT_MS });
  await updateDurableState(agent, { upstream: null, pledge });
}

/** Saves the epoch and upstream, then starts streaming (R15). */
export async function followUpstream(
  agent: AgentState,
  epoch: Epoch,
  upstream: MemberId,
): Promise<void> {
  const pledged = Math.max(agent.durable.saved.pledge, epoch);
  await updateDurableState(agent, {
    epoch,
    pledge: pledged,
    upstream: { id: upstream, epoch },
  });
  await stream(agent, { id: upstream, epoch });
  agent.options.log("info", `Following node ${upstream} (epoch ${epoch})`);
}

/** Streams the WAL that a rewound copy needs to become consistent, without confirming commits (R29). */
export async function recoverFrom(
  agent: AgentState,
  epoch: Epoch,
  upstream: MemberId,
): Promise<void> {
  await updateDurableState(agent, {
    upstream: { id: upstream, epoch },
    pledge: epoch,
  });
  await stream(agent, { id: upstream, epoch: UNCOUNTED });
  agent.options.log("info", `Recovering from node ${upstream}`);
}

/** Streams from another sealed member, within an attempt (R16). */
export async function catchUpFromSource(
  agent: AgentState,
  { epoch, source, follows }: Extract<AgentStep, { kind: "catch_up" }>,
): Promise<void> {
  await updateDurableState(agent, {
    epoch: follows,
    upstream: { id: source, epoch },
  });
  await stream(agent, { id: source, epoch });
}

async function stream(
  agent: AgentState,
  upstream: UpstreamMember,
): Promise<void> {
  const { id, epoch } = upstream;
  const { instance, ports, clock, id: ownId } = agent.options;
  const member = ports.state().members.get(id);
  const { incarnation } = agent.durable.saved;
  if (!member || incarnation === null) {
    throw new Error(`Node ${id} is no data member`);
  }
  recordNewUpstream(agent, clock.nowMs());
  await updateServerFiles(agent, {
    upstream: {
      host: member.host,
      port: member.port,
      applicationName: applicationName({ id: ownId, incarnation }, epoch),
      slotName: slotName(ownId),
    },
  });
  await instance.reload({ settle: false });
  recordRendered(agent, { upstream });
}

/** Resumes a paused replay, and terminates the sessions that it waits for (R13, R40). */
export async function unblockReplay(agent: AgentState): Promise<void> {
  const { options: { instance, log }, observed: { view }, waker } = agent;
  if (view?.server.kind !== "standby") return;
  const { isReplayBlocked, unanswered, endLsn, replayLsn } = view.server;
  if (!unanswered) await resumeReplay(agent);
  const timeoutMs = OBSERVE_TIMEOUT_MS;
  const ended = isReplayBlocked
    ? await instance.endReplayBlockers({ timeoutMs })
    : 0;
  if (ended > 0) {
    log(
      "warning",
      "Terminated the sessions that blocked replay, because this standby is needed",
      { sessions: ended },
    );
  }
  const isLong = ended > 0 || endLsn - replayLsn > 2 ** 20;
  await waker.sleep(isLong ? REPLAY_POLL_MS.long : REPLAY_POLL_MS.short);
}

/** Opens PostgreSQL to clients, then records that. */
export async function openServer(agent: AgentState): Promise<void> {
  await updateServerFiles(agent, { hba: "open" });
  await agent.options.instance.reload({ settle: false });
  recordRendered(agent, { hba: "open" });
  const { view } = agent.observed;
  const role = view?.server.kind === "primary" ? "primary" : "standby";
  agent.options.log(
    "info",
    `Open as ${role} (epoch ${agent.durable.saved.epoch})`,
  );
}

/** Lets only control and replication in, and ends all other sessions (R22). */
export async function closeServer(
  agent: AgentState,
  beside: { readonly names?: string } = {},
): Promise<void> {
  const { instance } = agent.options;
  // Terminated sessions may leave commits that no standby holds, so a new barrier is needed (R28).
  forgetBarrier(agent);
  await updateServerFiles(agent, { hba: "closed", ...beside });
  // If the rest fails, the server must not count as open.
  if (agent.files.rendered.hba === "open") {
    recordRendered(agent, { hba: "closing" });
  }
  const timeoutMs = END_SESSIONS_TIMEOUT_MS;
  const closeBySignals = (): Promise<number> => {
    // Nothing confirms which list of standbys was loaded, so the barrier must (R20).
    setMayHaveBeenEmpty(agent, true);
    return instance.closeBySignals({ timeoutMs });
  };
  const left = isServerAnswering(agent)
    ? await instance.reload().then(() => instance.endSessions({ timeoutMs }))
      .catch((error) =>
        admitsNoQuery(error) ? closeBySignals() : Promise.reject(error)
      )
    : await closeBySignals();
  if (left > 0) {
    const why = `Could not terminate ${left} sessions`;
    // A standby loses nothing by a stop, and may be all that can take over.
    if (agent.observed.view?.server.kind === "standby") {
      await stopServer(agent, "immediate", why);
    }
    throw new Error(why);
  }
  recordRendered(agent, { hba: "closed" });
}

/** Keeps a directory that is not the cluster's under another name (R34). */
export async function setForeignDataAside(
  agent: AgentState,
  why: string,
): Promise<void> {
  const { instance, log, ports } = agent.options;
  const place = await instance.moveAside(`aside-${ports.wallMs()}`);
  log("warning", `${why}; the data directory is kept as ${place}`);
  await updateDurableState(agent, {
    incarnation: null,
    epoch: 0,
    upstream: null,
    rewound: 0,
    founding: 0,
  });
}
