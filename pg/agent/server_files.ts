import { formatLsn, type Lsn, messageOf } from "../../base/mod.ts";
import {
  newestConfig,
  NO_SLOT_SETTINGS,
  PLACEHOLDER_LIST,
  stallTimeoutMs,
} from "../cluster/mod.ts";
import type { Drift, HbaRuleSet, LoginCheck } from "../instance/mod.ts";
import type { RenderedState } from "../policy/mod.ts";
import {
  isServerAnswering,
  isServerUp,
  type WithObserved,
} from "./latest_view.ts";
import {
  loginOf,
  saveServerFiles,
  type ServerFiles,
  type WithPassword,
} from "./stores.ts";

/** How long an owned setting may differ after the files were written; a reload takes a moment. */
const DRIFT_MS = 1000;
/** The interval between two checks that clients can log in. */
const CHECK_INTERVAL_MS = 5000;
/** The delay of the first check after an opening, when the clients that waited need the processor. */
const FIRST_CHECK_MS = 1000;
const QUERY_TIMEOUT_MS = 1000;

/** The settings in the server's files, and how far the running server follows them. */
export interface WithFiles extends WithPassword, WithLoginCheck {
  readonly files: {
    written: ServerFiles;
    writtenAtMs: number;
    /** The replication password in the files; null if unknown. */
    password: string | null;
    /** What the running server is known to have loaded. */
    rendered: RenderedState;
    /** Whether `synchronous_standby_names` may have been empty since the start (T8). */
    mayHaveBeenEmpty: boolean;
    /** The last logged pg_hba error. */
    hbaFault: string | null;
    /** Owned settings that differ from the files (R27). */
    drift: readonly Drift[];
    /** The LSN at which the owned settings were last seen correct. */
    driftFromLsn: Lsn;
    /** The LSN at which `drift` was observed. */
    driftToLsn: Lsn;
  };
}

/** Creates `agent.files`. */
export function createFilesPart(
  found: ServerFiles | null,
  nowMs: number,
): WithFiles["files"] {
  // The previous agent may have exited between a change of password and writing the files.
  const password = found ? "" : null;
  // The previous agent may have exited before the reload, or before all sessions had ended.
  const hba = found?.hba === "closed" ? "closing" : null;
  return {
    written: found ??
      {
        upstream: null,
        names: PLACEHOLDER_LIST,
        hba: "closed",
        slots: NO_SLOT_SETTINGS,
      },
    writtenAtMs: nowMs,
    password,
    rendered: { hba, rule: null, upstream: null },
    mayHaveBeenEmpty: true,
    hbaFault: null,
    drift: [],
    driftFromLsn: 0,
    driftToLsn: 0,
  };
}

/** Rewrites the server's files. Omitted fields keep their values. */
export async function updateServerFiles(
  agent: WithFiles,
  change: Partial<ServerFiles>,
): Promise<boolean> {
  const { instance } = agent.options;
  const former = agent.files.written;
  const slots = change.slots ?? former.slots;
  const files = {
    upstream: change.upstream === undefined ? former.upstream : change.upstream,
    names: change.names ?? former.names,
    hba: change.hba ?? former.hba,
    // Slots are copied only from an upstream that is known to be an open primary (R35).
    slots: change.upstream === undefined ? slots : { ...slots, syncs: false },
  };
  const login = loginOf(agent);
  await instance.wantRules(wantedHbaRules(agent));
  const changed = await instance.render({
    ...login,
    upstream: files.upstream,
    synchronousStandbyNames: files.names,
    hba: files.hba,
    slots: files.slots,
    stallTimeoutMs: stallTimeoutMs(agent.options.ports.state()),
  });
  if (files.hba !== former.hba) resetLoginCheck(agent);
  agent.files.written = files;
  agent.files.password = login.replicationPassword;
  agent.files.writtenAtMs = agent.options.clock.nowMs();
  agent.files.drift = [];
  await saveServerFiles(agent.options.directory, files);
  return changed;
}

/** Updates a running server's files when the member's replication login has changed. */
export async function reconcileLogin(agent: WithFiles): Promise<void> {
  const { files: { password }, options: { instance } } = agent;
  const isKept = password === null ||
    password === loginOf(agent).replicationPassword;
  if (!isServerUp(agent) || isKept) return;
  if (await updateServerFiles(agent, {})) {
    await instance.reload({ settle: false });
  }
}

/** Reloads the settings. A pg_hba error is logged once and not thrown. */
export async function reloadSettings(agent: WithFiles): Promise<void> {
  const { files, options: { instance, log } } = agent;
  const fault = await instance.reload({ of: "settings" });
  if (fault !== null && fault !== files.hbaFault) log("warning", fault);
  files.hbaFault = fault;
}

/** Logs and reverts outside changes to owned settings, before a step overwrites them (R27). */
export async function undoDrift(agent: WithFiles): Promise<void> {
  const { files, options } = agent;
  const { drift, driftToLsn: lsn } = files;
  const nowMs = options.clock.nowMs();
  if (drift.length === 0) {
    files.driftFromLsn = lsn;
    return;
  }
  if (nowMs - files.writtenAtMs < DRIFT_MS || !isServerAnswering(agent)) return;
  for (const { name, expected, actual } of drift) {
    options.log(
      "warning",
      `${name} was changed to "${actual}", which pgraft undoes: it is "${expected}"`,
      { from: formatLsn(files.driftFromLsn), to: formatLsn(lsn) },
    );
    if (name === "synchronous_standby_names") {
      agent.files.mayHaveBeenEmpty = true;
    }
  }
  await updateServerFiles(agent, {});
  await reloadSettings(agent);
}

/** Records the owned settings that were seen to differ at an LSN. */
export function recordDrift(
  { files }: WithFiles,
  drift: readonly Drift[],
  lsn: Lsn,
): void {
  files.drift = drift;
  files.driftToLsn = lsn;
}

/** Records what the running server has loaded. Omitted fields keep their values. */
export function recordRendered(
  { files }: WithFiles,
  change: Partial<RenderedState>,
): void {
  files.rendered = { ...files.rendered, ...change };
}

/** Sets whether a commit must be seen waiting before the next barrier (R20). */
export function setMayHaveBeenEmpty(
  { files }: WithFiles,
  value: boolean,
): void {
  files.mayHaveBeenEmpty = value;
}

/** The periodic check that clients can log in. */
export interface WithLoginCheck extends WithObserved {
  readonly loginCheck: {
    result: LoginCheck;
    /** Why PostgreSQL cannot parse pg_hba.conf; null if it can. */
    parseError: string | null;
    /** The password of the role that checks logins; null until this primary has set one. */
    password: string | null;
    dueAtMs: number;
  };
}

/** Creates `agent.loginCheck`. */
export function createLoginCheckPart(): WithLoginCheck["loginCheck"] {
  return {
    result: { kind: "ok" },
    parseError: null,
    password: null,
    dueAtMs: -Infinity,
  };
}

/** Returns the pg_hba rules of the cluster, or those of this node's file before the cluster is founded. */
export function wantedHbaRules({ options }: WithLoginCheck): HbaRuleSet {
  const config = newestConfig(options.ports.state());
  return config
    ? { version: config.version, rules: config.hba }
    : { version: 0, rules: options.hba };
}

/** Forgets the last check. The server is opening or closing. */
function resetLoginCheck({ loginCheck, options }: WithLoginCheck): void {
  loginCheck.parseError = null;
  loginCheck.password = null;
  loginCheck.result = { kind: "ok" };
  loginCheck.dueAtMs = options.clock.nowMs() + FIRST_CHECK_MS;
}

/**
 * Checks that PostgreSQL can parse its pg_hba file and, on the primary, that a login succeeds. A failure is reported
 * and has the file written again. It never causes a failover: the next primary would have the same configuration.
 *
 * @returns Whether the file must be written and loaded again.
 */
export async function checkClientLogins(
  agent: WithLoginCheck,
): Promise<boolean> {
  const { loginCheck, options: { instance, clock, log } } = agent;
  const nextAtMs = clock.nowMs() + CHECK_INTERVAL_MS;
  loginCheck.dueAtMs = nextAtMs;
  try {
    const login = await tryLogin(agent);
    const parseError = await instance.findRulesFault({
      timeoutMs: QUERY_TIMEOUT_MS,
    });
    const wasReset = loginCheck.dueAtMs !== nextAtMs;
    if (wasReset) return false;
    if (parseError !== null && loginCheck.parseError === null) {
      log("error", `PostgreSQL can't read its pg_hba.conf: ${parseError}`);
    }
    if (login.kind === "refused" && loginCheck.result.kind !== "refused") {
      log("error", `Clients cannot log in. ${login.why}`);
    }
    // A file that has just been repaired must be loaded, too.
    const mustReload = login.kind === "refused" ||
      (parseError ?? loginCheck.parseError) !== null;
    loginCheck.parseError = parseError;
    loginCheck.result = login;
    return mustReload;
  } catch (error) {
    log(
      "debug",
      `Could not check that clients can log in: ${messageOf(error)}`,
    );
    return false;
  }
}

async function tryLogin(
  { loginCheck, observed: { view }, options: { instance } }: WithLoginCheck,
): Promise<LoginCheck> {
  if (view?.server.kind !== "primary") return { kind: "ok" };
  const first = loginCheck.password === null
    ? null
    : await instance.checkLogin(loginCheck.password);
  if (first !== null && first.kind !== "refused") return first;
  // The role may have been dropped or changed, which says nothing about clients.
  try {
    loginCheck.password = await instance.resetLoginCheckRole();
  } catch (error) {
    if (first === null) throw error;
    return first;
  }
  return await instance.checkLogin(loginCheck.password);
}
