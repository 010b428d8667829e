import { formatLsn } from "../../base/mod.ts";
import {
  type Lsn,
  NO_SLOT_SETTINGS,
  PLACEHOLDER_LIST,
  stallTimeoutMs,
} from "../cluster/mod.ts";
import type { Drift } from "../instance/mod.ts";
import type { RenderedState } from "../policy/mod.ts";
import { isServerAnswering, isServerUp } from "./latest_view.ts";
import {
  resetLoginCheck,
  wantedHbaRules,
  type WithLoginCheck,
} from "./login_checks.ts";
import { loginOf, type WithPassword } from "./password_file.ts";
import { saveServerFiles, type ServerFiles } from "./server_files_store.ts";

/** How long an owned setting may differ after the files were written; a reload takes a moment. */
const DRIFT_MS = 1000;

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
