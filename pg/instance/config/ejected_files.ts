/** The configuration of an ejected data directory. It names no file of pgraft outside that directory. */
import { currentUserAndGroup, pathExists, readTextFileIfExists } from "../../../base/mod.ts";
import { type NamedHbaRule, SLOT_SYNC_MAJOR } from "../../cluster/mod.ts";
import { showSetting } from "./checks.ts";
import type { DataDir } from "../host/data_dir.ts";
import { makePrivate, writeDurably } from "../host/disk.ts";
import { formatMaps, isMap, LOGIN_CHECK_ROLE, SUPERUSER_MAP } from "./hba.ts";
import {
  AUTO_CONF_MARK,
  DEFAULT_SETTINGS,
  fixedSettings,
  formatSettings,
  isFixedAtStart,
  OWNED_NAMES,
  ownedReason,
  parameterNameOf,
  tlsPaths,
  type UserParameters,
  userSettings,
} from "./settings.ts";

export const PARAMETERS_FILE = "pgraft_parameters.conf";
/** Begins the end of postgresql.conf, which takes the place of that file. */
const BLOCK_MARK = "# The settings that this server had in its cluster, written by pgraft eject:\n";
const END_MARK = "# The end of what pgraft eject has written. Lines after it override those before.\n";
export const TLS_DIRECTORY = "pgraft_tls";
const EXTENSION_PREFIX = "pgraft.";

/** They also override what an adopted postgresql.conf says about its former cluster. */
const ALONE = {
  primary_conninfo: "",
  primary_slot_name: "",
  restore_command: "",
  synchronous_standby_names: "",
  synchronous_commit: "on",
  restart_after_crash: "on",
};

/** The text before the block, and if there is one, the block and the text after it. */
async function readMainFile(data: DataDir): Promise<string[]> {
  const text = await readTextFileIfExists(data.file("postgresql.conf")) ?? "";
  return text.split(BLOCK_MARK).flatMap((part) => part.split(END_MARK));
}

/** The parameters that were last written for the server, by the agent or by an interrupted ejection. */
export async function readWrittenParameters(data: DataDir): Promise<Map<string, string>> {
  const [, block] = await readMainFile(data);
  const text = block ?? await readTextFileIfExists(data.file(PARAMETERS_FILE)) ?? "";
  const settings = [...text.matchAll(/^([\w.]+) = '(.*)'$/gm)].map(([, name = "", quoted = ""]) =>
    [name, quoted.replaceAll(/(['\\])\1/g, "$1")] as const
  );
  return new Map(settings.filter(([name]) => ownedReason(name) === null));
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
  await makePrivate(data.file(TLS_DIRECTORY));
  return {
    ssl: "on",
    ssl_cert_file: await copy(from.cert, "server.crt"),
    ssl_key_file: await copy(from.key, "server.key"),
    ssl_ca_file: await copy(from.ca, "ca.crt"),
    ssl_passphrase_command: "",
  };
}

/** Where the socket is. Without the system's directory it stays as private as it was, in the data directory. */
export function plainSocketDir({ socketDirs: [, publicDir] }: DataDir): string {
  return publicDir ?? ".";
}

/** The value that a start would use; empty if the files can't be read. */
export async function readSetting({ options, path }: DataDir, name: string): Promise<string> {
  return (await showSetting(options.binaries, path, name)).stdout.trim();
}

/** An adopted postgresql.conf may name other files of rules, which pgraft's command line has overridden. */
async function overrideRuleFiles(data: DataDir): Promise<Record<string, string>> {
  const overrides: Record<string, string> = {};
  for (const [name, file] of Object.entries({ hba_file: "pg_hba.conf", ident_file: "pg_ident.conf" })) {
    if (await readSetting(data, name) !== data.file(file)) overrides[name] = data.file(file);
  }
  return overrides;
}

/**
 * Writes all settings into postgresql.conf. Of postgresql.auto.conf there stays what ALTER SYSTEM had put in force:
 * a line that pgraft has overridden so far must not begin to count.
 */
export async function writePlainSettings(data: DataDir, given: UserParameters, mayArchive: boolean): Promise<void> {
  const { listen, clusterName } = data.options;
  const forced = new Map([
    ...fixedSettings(given),
    ...Object.entries({
      ...ALONE,
      ...given.major >= SLOT_SYNC_MAJOR && { synchronized_standby_slots: "", sync_replication_slots: "off" },
      ...!mayArchive && { archive_mode: "off", archive_command: "" },
      listen_addresses: listen.host,
      port: String(listen.port),
      unix_socket_directories: plainSocketDir(data),
      cluster_name: clusterName,
    }),
  ]);
  const users = [...userSettings(given)].filter(([name]) => !name.startsWith(EXTENSION_PREFIX));
  const settings = new Map([...DEFAULT_SETTINGS, ...users, ...forced, ...Object.entries(await copyCertificates(data))]);
  const [own = "", , tail = ""] = await readMainFile(data);
  const head = own.split("\n").filter((line) => !line.includes(`'${PARAMETERS_FILE}'`)).join("\n").trimEnd();
  const text = `${head}\n\n${BLOCK_MARK}${formatSettings(settings)}`;
  await writeDurably(data.file("postgresql.conf"), text + END_MARK + tail);

  const auto = data.file("postgresql.auto.conf");
  const kept = (await readTextFileIfExists(auto) ?? "").split("\n").filter((line) => {
    const name = parameterNameOf(line);
    if (name === undefined) return line !== AUTO_CONF_MARK;
    const isOwned = OWNED_NAMES.includes(name) || ownedReason(name) || name.startsWith(EXTENSION_PREFIX);
    return !(isOwned || forced.has(name) || isFixedAtStart(name));
  });
  await writeDurably(auto, kept.join("\n"));

  const overrides = new Map(Object.entries(await overrideRuleFiles(data)));
  if (overrides.size > 0) {
    await writeDurably(data.file("postgresql.conf"), text + formatSettings(overrides) + END_MARK + tail);
  }
}

/** Whether pgraft has written the directory's settings. */
export async function hasWrittenParameters(data: DataDir): Promise<boolean> {
  return await pathExists(data.file(PARAMETERS_FILE)) || (await readMainFile(data)).length > 1;
}

/** Writes pg_hba.conf and pg_ident.conf. The former members know their passwords, so their roles are rejected. */
export async function writePlainRules(data: DataDir, rules: readonly NamedHbaRule[]): Promise<void> {
  const { superuser, replicationUser } = data.options;
  const roles = `+"${replicationUser}",${LOGIN_CHECK_ROLE}`;
  const maps = [currentUserAndGroup().user, "root"].map((user) => `${SUPERUSER_MAP} "${user}" "${superuser}"\n`);
  await writeDurably(data.file("pg_ident.conf"), maps.join("") + formatMaps(rules));
  const lines = [
    `local all "${superuser}" peer map=${SUPERUSER_MAP}`,
    "# The roles that pgraft has left",
    `host all ${roles} all reject`,
    `host replication ${roles} all reject`,
    ...rules.filter((one) => !isMap(one)).flatMap(({ name, rule }) => [`# ${name.replaceAll(/[\r\n]/g, " ")}`, rule]),
  ];
  await writeDurably(data.file("pg_hba.conf"), `${lines.join("\n")}\n`);
}
