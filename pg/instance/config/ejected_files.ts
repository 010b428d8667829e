/**
 * Writes the configuration with which a data directory runs as a standalone PostgreSQL after `pgraft eject`. It must be
 * self-contained, because pgraft's run directory may be deleted. Each function can be repeated after an interruption.
 *
 * @module
 */
import { currentUserAndGroup, pathExists, readTextFileIfExists } from "../../../base/mod.ts";
import { type NamedHbaRule, SLOT_SYNC_MAJOR } from "../../cluster/mod.ts";
import { LOGIN_CHECK_ROLE } from "../../protocol/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { createPrivateDir, writeDurably } from "../host/disk.ts";
import { PARAMETERS_FILE } from "../host/layout.ts";
import { tlsPaths } from "./certificates.ts";
import { formatMaps, isMap, SUPERUSER_MAP } from "./hba.ts";
import { showSetting } from "./parameter_checks.ts";
import {
  DEFAULT_SETTINGS,
  fixedSettings,
  isFixedAtStart,
  OWNED_NAMES,
  ownedReason,
  type UserParameters,
  userSettings,
} from "./settings.ts";
import { AUTO_CONF_MARK, formatSettings, parameterNameOf, parseSettingLine } from "./syntax.ts";

/** Starts the block in postgresql.conf that replaces `PARAMETERS_FILE`. */
const BLOCK_MARK = "# The settings that this server had in its cluster, written by pgraft eject:\n";
const END_MARK = "# The end of what pgraft eject has written. Lines after it override those before.\n";
/** The subdirectory of the data directory that receives the certificates. */
export const TLS_DIRECTORY = "pgraft_tls";
const EXTENSION_PREFIX = "pgraft.";

/** Turns replication off. These also override what an adopted postgresql.conf says about its former cluster. */
const STANDALONE_SETTINGS = {
  primary_conninfo: "",
  primary_slot_name: "",
  restore_command: "",
  synchronous_standby_names: "",
  synchronous_commit: "on",
  restart_after_crash: "on",
};

/** Splits postgresql.conf around the block of an earlier ejection. Without such a block, all text is in `before`. */
async function readMainFile(data: DataDir): Promise<{ before: string; block: string | null; after: string }> {
  const text = await readTextFileIfExists(data.file("postgresql.conf")) ?? "";
  const [before = "", block = null, after = ""] = text.split(BLOCK_MARK).flatMap((part) => part.split(END_MARK));
  return { before, block, after };
}

/** The parameters that were last written for the server, by the agent or by an interrupted ejection. */
export async function readWrittenParameters(data: DataDir): Promise<Map<string, string>> {
  const { block } = await readMainFile(data);
  const text = block ?? await readTextFileIfExists(data.file(PARAMETERS_FILE)) ?? "";
  const parameters = new Map<string, string>();
  for (const line of text.split(/[\r\n]/)) {
    const setting = parseSettingLine(line);
    if (setting !== null && ownedReason(setting.name) === null) parameters.set(setting.name, setting.value);
  }
  return parameters;
}

/** Copies the certificates into the data directory, and returns the settings that name them. */
async function copyCertificates(data: DataDir): Promise<Record<string, string>> {
  if (!data.options.tls) return {};
  const from = tlsPaths(data);
  const copy = async (source: string, name: string): Promise<string> => {
    const path = `${TLS_DIRECTORY}/${name}`;
    await writeDurably(data.file(path), await Deno.readFile(source));
    return path;
  };
  await createPrivateDir(data.file(TLS_DIRECTORY));
  return {
    ssl: "on",
    ssl_cert_file: await copy(from.cert, "server.crt"),
    ssl_key_file: await copy(from.key, "server.key"),
    ssl_ca_file: await copy(from.ca, "ca.crt"),
    ssl_passphrase_command: "",
  };
}

/** The socket directory: the system's if the server used it, and otherwise the data directory, which is private. */
export function plainSocketDir(data: DataDir): string {
  const [, publicDir] = data.socketDirs;
  return publicDir ?? ".";
}

/** The value that a start would use; empty if the files can't be read. */
export async function readSetting({ options, path }: DataDir, name: string): Promise<string> {
  return (await showSetting(options.binaries, path, name)).stdout.trim();
}

/**
 * Returns the settings that point `hba_file` and `ident_file` back to the data directory. A postgresql.conf from before
 * pgraft may name other files, which had no effect as long as pgraft's command line overrode them.
 */
async function overrideRuleFiles(data: DataDir): Promise<Record<string, string>> {
  const overrides: Record<string, string> = {};
  for (const [name, file] of Object.entries({ hba_file: "pg_hba.conf", ident_file: "pg_ident.conf" })) {
    if (await readSetting(data, name) !== data.file(file)) overrides[name] = data.file(file);
  }
  return overrides;
}

interface ArchivePolicy {
  /** Whether the user's WAL archiving stays enabled. */
  readonly mayArchive: boolean;
}

/** The settings that take precedence over both the user's parameters and earlier ALTER SYSTEM commands. */
function forcedSettings(data: DataDir, user: UserParameters, { mayArchive }: ArchivePolicy): Map<string, string> {
  const forced = new Map([...fixedSettings(user), ...Object.entries(STANDALONE_SETTINGS)]);
  if (user.major >= SLOT_SYNC_MAJOR) {
    forced.set("synchronized_standby_slots", "");
    forced.set("sync_replication_slots", "off");
  }
  if (!mayArchive) {
    forced.set("archive_mode", "off");
    forced.set("archive_command", "");
  }

  // These were on pgraft's command line.
  const { listen, clusterName } = data.options;
  forced.set("listen_addresses", listen.host);
  forced.set("port", String(listen.port));
  forced.set("unix_socket_directories", plainSocketDir(data));
  forced.set("cluster_name", clusterName);
  return forced;
}

/** Writes all settings into postgresql.conf, and removes pgraft's from postgresql.auto.conf. */
export async function writePlainSettings(data: DataDir, user: UserParameters, archiving: ArchivePolicy): Promise<void> {
  const forced = forcedSettings(data, user, archiving);
  const parameters = [...userSettings(user)].filter(([name]) => !name.startsWith(EXTENSION_PREFIX));
  const tls = Object.entries(await copyCertificates(data));
  // Later entries override earlier ones.
  const block = formatSettings(new Map([...DEFAULT_SETTINGS, ...parameters, ...forced, ...tls]));

  const { before, after } = await readMainFile(data);
  // Drop the directive that includes pgraft's parameter file, which the block replaces.
  const head = before.split("\n").filter((line) => !line.includes(`'${PARAMETERS_FILE}'`)).join("\n").trimEnd();
  const writeBlock = (text: string): Promise<void> =>
    writeDurably(data.file("postgresql.conf"), `${head}\n\n${BLOCK_MARK}${text}${END_MARK}${after}`);
  await writeBlock(block);
  await cleanAutoConf(data, forced);

  // This comes last, because it has PostgreSQL read the files written above.
  const overrides = new Map(Object.entries(await overrideRuleFiles(data)));
  if (overrides.size > 0) await writeBlock(block + formatSettings(overrides));
}

/** Keeps only the ALTER SYSTEM settings that were applied. One that pgraft has overridden must not take effect now. */
async function cleanAutoConf(data: DataDir, forced: ReadonlyMap<string, string>): Promise<void> {
  const path = data.file("postgresql.auto.conf");
  const lines = (await readTextFileIfExists(path) ?? "").split("\n");
  const kept = lines.filter((line) => {
    const name = parameterNameOf(line);
    if (name === undefined) return line !== AUTO_CONF_MARK;

    const isOwned = OWNED_NAMES.includes(name) || ownedReason(name) !== null || name.startsWith(EXTENSION_PREFIX);
    const isOverridden = forced.has(name) || isFixedAtStart(name);
    return !isOwned && !isOverridden;
  });
  await writeDurably(path, kept.join("\n"));
}

/** Whether pgraft has written the directory's settings. */
export async function hasWrittenParameters(data: DataDir): Promise<boolean> {
  return await pathExists(data.file(PARAMETERS_FILE)) || (await readMainFile(data)).block !== null;
}

/** Writes pg_hba.conf and pg_ident.conf. The former members know their passwords, so their roles are rejected. */
export async function writePlainRules(data: DataDir, rules: readonly NamedHbaRule[]): Promise<void> {
  const { superuser, replicationUser } = data.options;
  const roles = `+"${replicationUser}",${LOGIN_CHECK_ROLE}`;
  const maps = [currentUserAndGroup().user, "root"].map((user) => `${SUPERUSER_MAP} "${user}" "${superuser}"\n`);
  await writeDurably(data.file("pg_ident.conf"), maps.join("") + formatMaps(rules));
  const lines = [
    `local all "${superuser}" peer map=${SUPERUSER_MAP}`,
    "# Reject logins by the roles that pgraft created",
    `host all ${roles} all reject`,
    `host replication ${roles} all reject`,
    ...rules.filter((rule) => !isMap(rule)).flatMap(({ name, rule }) => [`# ${name.replaceAll(/[\r\n]/g, " ")}`, rule]),
  ];
  await writeDurably(data.file("pg_hba.conf"), `${lines.join("\n")}\n`);
}
