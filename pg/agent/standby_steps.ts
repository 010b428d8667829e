import { messageOf } from "../../base/mod.ts";
import {
  applicationName,
  type Epoch,
  type MemberId,
  PLACEHOLDER_LIST,
  slotName,
  UNCOUNTED,
} from "../cluster/mod.ts";
import { InstanceError, type ServerFileSettings } from "../instance/mod.ts";
import {
  type AgentStep,
  type DurableState,
  patchDurableState,
  type UpstreamMember,
} from "../policy/mod.ts";
import { type AgentState, UNKNOWN_OLDEST_WAL } from "./agent_state.ts";
import { configureStart, revertToProvenConfig } from "./configuring.ts";
import { saveDurableState } from "./durable_state_store.ts";
import { loginOf } from "./login.ts";
import { resetLoginCheck, wantedHbaRules } from "./login_checks.ts";
import { saveServerFiles } from "./server_files_store.ts";
import { pollAgentCondition } from "./until.ts";

/** How long the walreceiver has to end. */
const CUT_TIMEOUT_MS = 5000;
/** How often in a row the walreceiver must be seen gone. */
const GONE_LOOKS = 2;
/** How long one wait for the end of replay lasts before it is looked at again. */
const REPLAY_TIMEOUT_MS = 2000;
/** The timeout of an observation within a step. */
const LOOK_TIMEOUT_MS = 1000;
/** The poll interval within a step. */
const POLL_MS = 2;
/** How long sessions have to end. */
const END_SESSIONS_TIMEOUT_MS = 5000;
/** How long to wait for a start. If recovery takes longer, the agent's loop continues. */
const START_TIMEOUT_MS = 3000;
/** The same after a rewind, when PostgreSQL may need to stream before it accepts queries. */
const REWOUND_START_TIMEOUT_MS = 300;

/** Updates the durable state. Call it before acting on the change. */
export async function updateDurableState(
  agent: AgentState,
  patch: Partial<DurableState>,
): Promise<void> {
  // One after the other: a job and the loop both save, and neither may undo the other's.
  const saving = agent.saving.then(async () => {
    const saved = patchDurableState(agent.saved, patch);
    await saveDurableState(agent.options.directory, saved);
    agent.saved = saved;
  });
  agent.saving = saving.catch(() => {});
  await saving;
}

/** Pledges to obey no older epoch (R12). */
export async function pledge(agent: AgentState, epoch: Epoch): Promise<void> {
  if (epoch > agent.saved.pledge) {
    await updateDurableState(agent, { pledge: epoch });
  }
}

/** Rewrites the server's files. Omitted fields keep their values. */
export async function updateServerFiles(
  agent: AgentState,
  change: {
    readonly upstream?: ServerFileSettings["upstream"];
    readonly names?: string;
    readonly hba?: "closed" | "open";
  },
): Promise<boolean> {
  const { instance } = agent.options;
  const former = agent.files;
  const files = {
    upstream: change.upstream === undefined ? former.upstream : change.upstream,
    names: change.names ?? former.names,
    hba: change.hba ?? former.hba,
  };
  const login = loginOf(agent);
  await instance.wantRules(wantedHbaRules(agent));
  const changed = await instance.render({
    ...login,
    upstream: files.upstream,
    synchronousStandbyNames: files.names,
    hba: files.hba,
    owned: new Map(),
  });
  if (files.hba !== former.hba) resetLoginCheck(agent);
  agent.files = files;
  agent.login = login.replicationPassword;
  agent.observations.renderedAtMs = agent.options.clock.nowMs();
  agent.observations.drift = { drift: [], lsn: agent.observations.drift.lsn };
  await saveServerFiles(agent.options.directory, files);
  return changed;
}

/** Updates a running server's files when the member's replication login has changed. */
export async function reconcileLogin(agent: AgentState): Promise<void> {
  const { login, view, options: { instance } } = agent;
  const isUp = view?.server.kind === "primary" ||
    view?.server.kind === "standby";
  const isKept = login === null ||
    login === loginOf(agent).replicationPassword;
  if (!isUp || isKept) return;
  if (await updateServerFiles(agent, {})) {
    await instance.reload({ settle: false });
  }
}

/** Reloads the settings. A pg_hba error is logged once and not thrown. */
export async function reloadSettings(agent: AgentState): Promise<void> {
  const { observations, options: { instance, log } } = agent;
  const fault = await instance.reload({ of: "settings" });
  if (fault !== null && fault !== observations.hbaFault) log("warning", fault);
  observations.hbaFault = fault;
}

/** Ends PostgreSQL with all of its processes (R23); the guard has nothing left to watch. */
export async function stopServer(
  agent: AgentState,
  mode: "fast" | "immediate",
  why: string,
): Promise<void> {
  const { instance, log } = agent.options;
  log("info", `Stopping PostgreSQL (${mode}): ${why}`);
  await instance.stop(mode);
  forgetServer(agent);
}

/** Resets all state about the stopped server. */
export function forgetServer(agent: AgentState): void {
  agent.rendered = { hba: null, rule: null, upstream: null };
  agent.barrier = 0;
  agent.slots = [];
  agent.mayHaveBeenEmpty = true;
  agent.observations.failing = null;
  agent.observations.hungSinceMs = null;
  agent.observations.probeLsn = 0;
  agent.observations.replayWaited = false;
  agent.observations.replayPausedSinceMs = null;
  agent.observations.timeline = { endLsn: -1, timeline: 0 };
  agent.observations.drift = { drift: [], lsn: 0 };
  agent.observations.oldestLog = UNKNOWN_OLDEST_WAL;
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
  await updateDurableState(agent, { upstream: null });
  log("info", "Starting PostgreSQL as a closed standby");
  agent.isUnproven = true;
  const timeoutMs = agent.saved.rewound > 0
    ? REWOUND_START_TIMEOUT_MS
    : START_TIMEOUT_MS;
  try {
    await instance.start({ timeoutMs });
  } catch (error) {
    const code = error instanceof InstanceError ? error.code : null;
    const isOfValues = code === "start_failed" &&
      await revertToProvenConfig(agent, messageOf(error));
    if (code === "start_failed" && !isOfValues) agent.failedStarts += 1;
    if (code !== "timeout") throw error;
    log("info", "PostgreSQL recovers");
  }
  forgetServer(agent);
  agent.rendered = { hba: "closed", rule: 0, upstream: null };
  // The list has held the placeholder since before the server came up (T8).
  agent.mayHaveBeenEmpty = false;
}

/** Ends the stream for good, and sees the walreceiver gone: nothing is acknowledged after this (R12, T13). */
export async function cutUpstream(agent: AgentState): Promise<void> {
  const { instance } = agent.options;
  await resumeReplay(agent);
  await updateServerFiles(agent, { upstream: null });
  agent.rendered = { ...agent.rendered, upstream: null };
  await reloadSettings(agent);
  // The startup process may be about to launch another walreceiver, so require consecutive checks after the reload.
  let goneLooks = 0;
  await pollAgentCondition(agent, {
    what: "the walreceiver has ended",
    timeoutMs: CUT_TIMEOUT_MS,
    everyMs: POLL_MS,
    holds: async () => {
      const mayReceive = await instance.mayReceive({
        timeoutMs: LOOK_TIMEOUT_MS,
      });
      goneLooks = mayReceive ? 0 : goneLooks + 1;
      return goneLooks >= GONE_LOOKS;
    },
  });
  await updateDurableState(agent, { upstream: null });
}

/**
 * Resumes a paused replay, which blocks any change of upstream (R12, T37). A pause caused by insufficient settings
 * needs a restart instead (T30).
 */
export async function resumeReplay(agent: AgentState): Promise<void> {
  const { observations, options: { instance, log } } = agent;
  if (observations.replayPausedSinceMs === null) return;
  const timeoutMs = LOOK_TIMEOUT_MS;
  if ((await instance.settingsBelowPrimary({ timeoutMs })).length > 0) return;
  log("info", "Resuming the replay that somebody has paused");
  await instance.query("select pg_catalog.pg_wal_replay_resume()", [], {
    timeoutMs,
  });
  observations.replayPausedSinceMs = null;
}

/** Saves the epoch and upstream, then starts streaming (R15). */
export async function followUpstream(
  agent: AgentState,
  epoch: Epoch,
  upstream: MemberId,
): Promise<void> {
  const pledged = Math.max(agent.saved.pledge, epoch);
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
  const { incarnation } = agent.saved;
  if (!member || incarnation === null) {
    throw new Error(`Node ${id} is no data member`);
  }
  const nowMs = clock.nowMs();
  agent.observations.heardAtMs = nowMs;
  agent.observations.followedAtMs = nowMs;
  await updateServerFiles(agent, {
    upstream: {
      host: member.host,
      port: member.port,
      applicationName: applicationName({ id: ownId, incarnation }, epoch),
      slotName: slotName(ownId),
    },
  });
  await instance.reload({ settle: false });
  agent.rendered = { ...agent.rendered, upstream };
}

/** Unblocks replay: resumes it and terminates sessions that may delay it (R13). */
export async function finishReplay(agent: AgentState): Promise<void> {
  const { instance, log } = agent.options;
  const seen = await instance.observe({ timeoutMs: LOOK_TIMEOUT_MS });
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
  agent.rendered = { ...agent.rendered, hba: "open" };
  const { view } = agent;
  const role = view?.server.kind === "primary" ? "primary" : "standby";
  agent.options.log("info", `Open as ${role} (epoch ${agent.saved.epoch})`);
}

/** Lets only control and replication in, and ends all other sessions (R22). */
export async function closeServer(
  agent: AgentState,
  beside: { readonly names?: string } = {},
): Promise<void> {
  const { instance } = agent.options;
  // Terminated sessions may leave commits that no standby holds, so a new barrier is needed (R28).
  agent.barrier = 0;
  await updateServerFiles(agent, { hba: "closed", ...beside });
  await instance.reload();
  const timeoutMs = END_SESSIONS_TIMEOUT_MS;
  const left = await instance.endSessions({ timeoutMs });
  if (left > 0) {
    const why = `${left} sessions do not end`;
    // A standby loses nothing by a stop, and may be all that can take over.
    if (agent.view?.server.kind === "standby") {
      await stopServer(agent, "immediate", why);
    }
    throw new Error(why);
  }
  agent.rendered = { ...agent.rendered, hba: "closed" };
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
