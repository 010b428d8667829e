import { join } from "node:path";
import {
  type HostPort,
  pathExists,
  readTextFileIfExists,
} from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { measureRetention, retentionSetting } from "./disk.ts";
import { replaceIfChanged, writeDurably, writeIfChanged } from "./errors.ts";
import { formatHba, formatIdent, OWNED_FILE_MARK } from "./hba.ts";
import { rulesToOpen } from "./hba_rules.ts";
import type { InstanceContext } from "./instance_context.ts";
import { findPostmaster } from "./postmaster.ts";
import { reloadServer } from "./reload.ts";
import {
  DEFAULT_SETTINGS,
  fixedSettings,
  formatSettings,
  mergeAutoConf,
  ownedSettings,
  type UserParameters,
  userSettings,
} from "./settings.ts";
import { tlsSettings, writeTlsFiles } from "./tls.ts";
import type { ReplicationLogin, ServerFileSettings } from "./types.ts";

const INCLUDE_LINE = "include_if_exists 'pgraft_parameters.conf'";

/** The files named on pgraft's command line. Any other start uses the closed default files. */
export function activeFiles(
  dataDir: string,
): { hbaFile: string; identFile: string } {
  return {
    hbaFile: join(dataDir, "pgraft_hba.conf"),
    identFile: join(dataDir, "pgraft_ident.conf"),
  };
}

function escapePassField(value: string): string {
  return value.replaceAll(/([\\:])/g, "\\$1");
}

/**
 * Writes the password file, which only the instance's user can read, and connects as that role from now on. The
 * password is for one server alone, so a walreceiver with outdated settings can't log in at another (R12).
 */
export async function writePassFile(
  context: InstanceContext,
  { replicationUser, replicationPassword }: ReplicationLogin,
  server: HostPort | null,
): Promise<boolean> {
  context.login.user = replicationUser;
  const fields = server &&
    [
      server.host,
      String(server.port),
      "*",
      replicationUser,
      replicationPassword,
    ];
  const text = fields ? `${fields.map(escapePassField).join(":")}\n` : "";
  return await replaceIfChanged(context.passFile, text);
}

/** Backs up a file of an adopted directory, once. */
export async function keepOriginal(path: string): Promise<void> {
  const former = await readTextFileIfExists(path);
  if (former === null || former.startsWith(OWNED_FILE_MARK)) return;
  const copy = `${path}.before-pgraft`;
  if (!await pathExists(copy)) {
    await writeDurably(copy, former);
  }
}

async function includeParameters(dataDir: string): Promise<boolean> {
  const path = join(dataDir, "postgresql.conf");
  const former = await readTextFileIfExists(path) ?? "";
  if (former.trimEnd().endsWith(INCLUDE_LINE)) return false;
  const lines = former.split("\n").filter((line) =>
    line.trim() !== INCLUDE_LINE
  );
  const text = `${lines.join("\n").trimEnd()}\n\n${INCLUDE_LINE}\n`;
  await writeDurably(path, text.trimStart());
  return true;
}

/** Writes the default files, which keep a server closed that pgraft did not start (R25). */
export async function writeClosedFiles(
  context: InstanceContext,
  dataDir: string,
): Promise<boolean> {
  const { options, ownUser } = context;
  const hba = join(dataDir, "pg_hba.conf");
  const ident = join(dataDir, "pg_ident.conf");
  await keepOriginal(hba);
  await keepOriginal(ident);
  const changed = [
    await writeIfChanged(hba, formatHba(options, "closed")),
    await writeIfChanged(
      ident,
      formatIdent(options, ownUser, "closed"),
    ),
    await writeParameters(context, dataDir),
  ];
  return changed.includes(true);
}

/** The current parameters, with the minimum limits from pg_control. */
export async function userParametersFor(
  { parameters, options }: InstanceContext,
  dataDir: string,
): Promise<UserParameters> {
  const control = await readControl(dataDir);
  const least = typeof control === "string" ? new Map() : control.leastSettings;
  return {
    parameters: parameters.current,
    least,
    major: options.binaries.major,
  };
}

/** Writes the parameters in force where the server reads them; returns whether that changed anything. */
export async function writeParameters(
  context: InstanceContext,
  dataDir: string,
): Promise<boolean> {
  const { options } = context;
  const path = join(dataDir, "pgraft_parameters.conf");
  const given = await userParametersFor(context, dataDir);
  const settings = new Map([
    ...DEFAULT_SETTINGS,
    await retentionSetting(context),
    ...userSettings(given),
    ...fixedSettings(given),
    ...context.placeholders.settings,
    ...tlsSettings(options),
  ]);
  const text = `${OWNED_FILE_MARK}\n${formatSettings(settings)}`;
  const wrote = await writeIfChanged(path, text);
  return await includeParameters(dataDir) || wrote;
}

/** Fits the WAL that slots may keep to the disk, and reloads if that changes the files (R41). */
export async function fitRetention(
  context: InstanceContext,
  neededBytes: number,
): Promise<void> {
  if (!await measureRetention(context, neededBytes)) return;
  if (await writeParameters(context, context.dataDir)) {
    await reloadServer(context, { settle: false });
  }
}

/**
 * Sets the custom placeholder settings for the next write and reload. ALTER SYSTEM accepts a custom setting only if
 * it exists. Returns whether they changed.
 */
export function setPlaceholders(
  { placeholders }: InstanceContext,
  settings: ReadonlyMap<string, string>,
): boolean {
  const former = formatSettings(placeholders.settings);
  placeholders.settings = settings;
  return formatSettings(settings) !== former;
}

/** R25: makes the next start that of a standby. */
export async function writeStandbySignal(dataDir: string): Promise<void> {
  const path = join(dataDir, "standby.signal");
  if (await pathExists(path)) return;
  await writeDurably(path, "");
}

/** Restores the closed default files and standby.signal after an outside edit or promotion (R25). */
export async function keepClosed(context: InstanceContext): Promise<void> {
  // Certificates are renewed, and must be read again.
  const isRenewed = await writeTlsFiles(context.options, context.tls);
  const isChanged = await writeClosedFiles(context, context.dataDir);
  await writeStandbySignal(context.dataDir);
  const isRunning = await findPostmaster(context) !== null;
  if (isRunning && (isRenewed || isChanged)) {
    await reloadServer(context, { settle: false });
  }
}

/** Writes the running server's configuration files (R27). */
export async function renderServerFiles(
  context: InstanceContext,
  config: ServerFileSettings,
): Promise<boolean> {
  const { dataDir, options } = context;
  const files = activeFiles(dataDir);
  const auto = join(dataDir, "postgresql.auto.conf");
  // Write the password first: a walreceiver needs it for the new upstream.
  const isOtherLogin = await writePassFile(context, config, config.upstream);
  const settings = ownedSettings(context, config);
  const hbaRules = config.hba === "open" ? rulesToOpen(context.rules) : [];
  const changed = [
    isOtherLogin,
    await replaceIfChanged(
      files.identFile,
      formatIdent(options, context.ownUser, config.hba),
    ),
    await replaceIfChanged(
      files.hbaFile,
      formatHba({ ...options, hbaRules }, config.hba),
    ),
    await writeIfChanged(
      auto,
      mergeAutoConf(await readTextFileIfExists(auto) ?? "", settings),
    ),
  ];
  context.rendered.settings = settings;
  return changed.includes(true);
}
