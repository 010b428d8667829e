/**
 * Plans the changes of parameters, pg_hba rules and backup settings. The differences come from dry runs, in which the
 * cluster also validates the new values.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import { commandFailure } from "../../framework/failure.ts";
import { runJobAsStep } from "../cluster/jobs.ts";
import { configChangeBody, fetchConfig } from "../config/changes.ts";
import { formatConfigChange } from "../config/format.ts";
import { type CtlSession, currentAuthor } from "../session.ts";
import { APPLIED_NAMES, type Manifest, settingsToSend } from "./manifest.ts";
import type { PlannedChange } from "./planned_change.ts";

/** Plans to set the manifest's parameters and rules. */
export async function planSettings(
  session: CtlSession,
  manifest: Pick<Manifest, "parameters" | "hba">,
): Promise<PlannedChange[]> {
  const { parameters, hba } = manifest;
  if (!parameters && !hba) return [];
  const current = await fetchConfig(session, null);
  const assignments = settingsToSend(current, manifest);
  return await planConfigChange(session, configChangeBody(assignments));
}

/** Plans to apply the values that the cluster proposes for its hardware, except where an operator has set one. */
export async function planTuning(session: CtlSession): Promise<PlannedChange[]> {
  const response = await session.client.call("GET /v1/tuning");
  const changes = response.parameters.filter((parameter) =>
    parameter.value !== parameter.current && !parameter.by_operator
  );
  const parameters = Object.fromEntries(changes.map(({ name, value }) => [name, value]));
  // An operator may set one of these values after the proposal was computed.
  return await planConfigChange(session, { parameters, tuned: true, expected_version: response.version });
}

/** Plans a new version of the configuration, which fails if somebody else changes it first. */
async function planConfigChange(
  session: CtlSession,
  body: BodyFor<"POST /v1/config">,
): Promise<PlannedChange[]> {
  const { changes, version } = await session.client.call("POST /v1/config", { body: { ...body, dry_run: true } });
  if (changes.length === 0) return [];

  const run = async (): Promise<void> => {
    const { members } = await session.client.call("POST /v1/config", {
      body: { ...body, author: currentAuthor(session), comment: "ctl config apply", expected_version: version },
    });
    // A fault concerns this change only if the member has already received the new version.
    const refusing = members.find((member) => member.version > version && member.error !== null);
    if (refusing) throw commandFailure(`${session.nameOf(refusing.id)} rejected the settings: ${refusing.error}`);
  };
  // APPLIED_NAMES is the bookkeeping of `ctl config apply`, and is not shown.
  const lines = changes.filter(({ name }) => name !== APPLIED_NAMES).map(formatConfigChange);
  return [{ lines, run }];
}

/** Plans a rolling restart if any parameter is waiting for one. */
export async function planRestart(session: CtlSession): Promise<PlannedChange[]> {
  const { members } = await fetchConfig(session, null);
  const names = new Set(members.flatMap((member) => [...member.pending_restart, ...member.pending_on_primary]));
  if (names.size === 0) return [];

  // A single node has no standby to switch over to, so it restarts in place.
  const replicas = (await session.client.cluster()).members.filter((member) => member.read_replica);
  const job = { kind: "restart", pending: true, in_place: members.length - replicas.length === 1 } as const;
  return [{
    lines: [`Rolling restart to apply ${[...names].join(", ")}`],
    run: () => runJobAsStep(session, job),
  }];
}

/** Plans to change the backup settings that differ. */
export async function planBackup(session: CtlSession, manifest: Manifest): Promise<PlannedChange[]> {
  const { client } = session;
  const settings = manifest.backup;
  if (!settings) return [];
  const before = await client.call("GET /v1/backup-settings");
  const isSame = (key: string, value: string): boolean =>
    before.settings.some((setting) => setting.key === key && setting.value === value);
  if (Object.entries(settings).every(([key, value]) => isSame(key, value))) return [];

  const after = await client.call("PATCH /v1/backup-settings", { body: { settings }, dry_run: true });
  const lines = after.settings.filter(({ key, value }) => !isSame(key, value)).map(({ key, value }) =>
    `~ backup ${key} = ${value}`
  );
  return [{ lines, run: () => client.call("PATCH /v1/backup-settings", { body: { settings } }) }];
}
