import { messageOf } from "../../base/mod.ts";
import {
  applicationName,
  type Epoch,
  type MemberId,
  PLACEHOLDER_LIST,
  slotName,
  UNCOUNTED,
} from "../cluster/mod.ts";
import { InstanceError } from "../instance/mod.ts";
import type { AgentStep, UpstreamMember } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { forgetBarrier } from "./barrier.ts";
import {
  configureStart,
  markStartPending,
  revertToProvenConfig,
} from "./configuring.ts";
import { updateDurableState } from "./durable_state_store.ts";
import { recordStart } from "./failures.ts";
import { OBSERVE_TIMEOUT_MS } from "./latest_view.ts";
import { resumeReplay } from "./observe_standby.ts";
import {
  recordRendered,
  reloadSettings,
  setMayHaveBeenEmpty,
  updateServerFiles,
} from "./server_files.ts";
import { forgetServer, stopServer } from "./stop_server.ts";
import { pollAgentCondition } from "./until.ts";
import { recordNewUpstream } from "./upstream_activity.ts";

/** How long the walreceiver has to end. */
const CUT_TIMEOUT_MS = 5000;
/** How often in a row the walreceiver must be seen gone. */
const GONE_CHECKS = 2;
/** How long one wait for the end of replay lasts before it is looked at again. */
const REPLAY_TIMEOUT_MS = 2000;
/** The poll interval within a step. */
const POLL_MS = 2;
/** How long sessions have to end. */
const END_SESSIONS_TIMEOUT_MS = 5000;
/** How long to wait for a start. If recovery takes longer, the agent's loop continues. */
const START_TIMEOUT_MS = 3000;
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
  const { instance, log } = agent.options;
  if (await instance.isOccupied()) await instance.stop("immediate");
  await configureStart(agent);
  await updateServerFiles(agent, {
    upstream: null,
    names: PLACEHOLDER_LIST,
    hba: "closed",
  });
  // The server may come up although its start reports an error, as on a full disk.
  recordRendered(agent, { hba: "closed", rule: 0, upstream: null });
  await updateDurableState(agent, { upstream: null });
  log("info", "Starting PostgreSQL as a closed standby");
  markStartPending(agent);
  const timeoutMs = agent.durable.saved.rewound > 0
    ? REWOUND_START_TIMEOUT_MS
    : START_TIMEOUT_MS;
  try {
    await instance.start({ timeoutMs });
  } catch (error) {
    const code = error instanceof InstanceError ? error.code : null;
    const isReverted = code === "start_failed" &&
      await revertToProvenConfig(agent, messageOf(error));
    if (code === "start_failed" && !isReverted) recordStart(agent, "failed");
    if (code !== "timeout") throw error;
    log("info", "PostgreSQL is still in recovery");
  }
  forgetServer(agent);
  recordRendered(agent, { hba: "closed", rule: 0, upstream: null });
  // The list has held the placeholder since before the server came up (T8).
  setMayHaveBeenEmpty(agent, false);
}

/** Ends the stream for good, and sees the walreceiver gone: nothing is acknowledged after this (R12, T13). */
export async function cutUpstream(
  agent: AgentState,
  pledge = 0,
): Promise<void> {
  const { instance } = agent.options;
  await resumeReplay(agent);
  await updateServerFiles(agent, { upstream: null });
  recordRendered(agent, { upstream: null });
  await reloadSettings(agent);
  // The startup process may be about to launch another walreceiver, so require consecutive checks after the reload.
  let goneChecks = 0;
  await pollAgentCondition(agent, {
    what: "the walreceiver has ended",
    timeoutMs: CUT_TIMEOUT_MS,
    everyMs: POLL_MS,
    holds: async () => {
      const isGone = await instance.finishReceiving({
        timeoutMs: OBSERVE_TIMEOUT_MS,
      });
      goneChecks = isGone ? goneChecks + 1 : 0;
      return goneChecks >= GONE_CHECKS;
    },
  });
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

/** Unblocks replay: resumes it and terminates sessions that may delay it (R13). */
export async function finishReplay(agent: AgentState): Promise<void> {
  const { instance, log } = agent.options;
  const seen = await instance.observe({ timeoutMs: OBSERVE_TIMEOUT_MS });
  if (seen.replayPaused) {
    await instance.query("select pg_catalog.pg_wal_replay_resume()");
  }
  if (seen.sessions > 0) {
    log("info", `Ending ${seen.sessions} sessions that may hold replay back`);
    await instance.endSessions({ timeoutMs: REPLAY_TIMEOUT_MS });
  }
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
  await instance.reload();
  const timeoutMs = END_SESSIONS_TIMEOUT_MS;
  const left = await instance.endSessions({ timeoutMs });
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
