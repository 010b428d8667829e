import { load, YAML11_SCHEMA, YAMLException } from "js-yaml";
import { formatHostPort, isObject, parseHostPort } from "../../base/mod.ts";
import { ownedReason } from "../../pg/instance/mod.ts";
import { type IniEntry, parseIni } from "../platform/config/ini.ts";
import { formatConfigFile, loadSettingTexts, type SettingTexts } from "../platform/config/report.ts";
import { type KnownSetting, lookUpSettingName, whyNoHbaRule } from "../platform/config/setting_names.ts";
import { RAFT_SETTINGS } from "../platform/config/settings.ts";

/** YAML aliases can make a document recursive. */
const MAX_DEPTH = 12;
const MEMBER_KEY = /^node_(\d+)_hostname$/;

type Texts = Record<string, string>;

/** A translated configuration. */
export interface Imported {
  readonly settings: SettingTexts;
  /** One line for each thing that has no equivalent. A note names a key and never its value, which may be secret. */
  readonly notes: readonly string[];
}

/** Joins translations. Later settings win. */
export function mergeImported(...parts: readonly Imported[]): Imported {
  return {
    settings: Object.fromEntries(parts.flatMap(({ settings }) => Object.entries(settings))),
    notes: parts.flatMap(({ notes }) => notes),
  };
}

function commentBlock(title: string, lines: readonly string[]): string {
  if (lines.length === 0) return "";
  const items = lines.map((line) => `# - ${line.replaceAll(/\p{Cc}/gu, " ")}\n`);
  return `\n# ${title}\n${items.join("")}`;
}

/**
 * Formats a configuration file, with the notes as comments.
 *
 * @throws {Error} If a setting would not stay on its line.
 */
export function formatImported({ settings, notes }: Imported, toDo: readonly string[] = []): string {
  const broken = Object.entries(settings).find(([name, text]) => /[^\w.$-]/.test(name) || /[^\P{Cc}\t]/u.test(text));
  if (broken) {
    throw new Error(
      `${JSON.stringify(broken[0])} has a line break or another character that is not allowed: remove it`,
    );
  }
  return formatConfigFile(settings) + commentBlock("Not carried over:", notes) +
    commentBlock("To do before the first start:", toDo);
}

/** Lists why a node would not start with these settings. */
export async function listImportGaps({ settings }: Imported): Promise<string[]> {
  const loaded = await loadSettingTexts(settings);
  return loaded.ok ? [] : loaded.errors.map(({ message }) => message);
}

function whyNoParameter(name: string): string | null {
  // In a node's file these names would set the node's own settings.
  if (name.startsWith("pgraft.")) return "the node's own settings replace it";
  if (name === "wal_keep_segments") return "wal_keep_size has replaced it";
  if (name === "stats_temp_directory") return "Patroni's service removes that directory";
  return ownedReason(name);
}

/** Translates PostgreSQL's parameters. */
export function importParameters(parameters: Iterable<readonly [string, string]>): Imported {
  const settings: Texts = {};
  const notes: string[] = [];
  for (const [written, value] of parameters) {
    const name = written.toLowerCase();
    const why = whyNoParameter(name);
    if (why === null) settings[`postgresql.parameters.${name}`] = value;
    else if (value !== "") notes.push(`parameter ${name}: ${why}`);
  }
  return { settings, notes };
}

function whyNotPortable(rule: string): string | null {
  return /^(?:map )?include(?:_dir|_if_exists)? |[\s,]@/.test(rule) ? "refers to another file" : whyNoHbaRule(rule);
}

/** The lines of a pg_hba.conf or pg_ident.conf, without comments and continuations. */
function linesOf(text: string): string[] {
  return text.replaceAll(/\\\r?\n/g, "").split("\n").map((line) =>
    line.replaceAll(/("[^"]*")|#.*|\s+/g, (_all, quoted?: string) => quoted ?? " ").trim()
  ).filter((line) => line !== "");
}

/** Translates the texts of a pg_hba.conf and its pg_ident.conf. */
export function importHba(hba: string, ident: string): Imported {
  const rules = [
    ...linesOf(hba).map((rule, at) => [`rule${at + 1}`, `pg_hba rule ${at + 1}`, rule] as const),
    ...linesOf(ident).map((line, at) => [`map${at + 1}`, `pg_ident rule ${at + 1}`, `map ${line}`] as const),
  ];
  const settings: Texts = {};
  const notes: string[] = [];
  for (const [name, what, rule] of rules) {
    const why = whyNotPortable(rule);
    if (why === null) settings[`postgresql.hba.${name}`] = rule;
    else notes.push(`${what} ${why}`);
  }
  return { settings, notes };
}

/** Patroni allows `*`, several hosts and no port. A node listens on one address or on all. */
function address(port: number): (text: string) => string {
  return (text) => {
    const [, hosts = text, given = port] = /^(.*):(\d+)$/.exec(text) ?? [];
    const host = /^$|[*,]/.test(hosts) ? "0.0.0.0" : hosts.replaceAll(/[[\]]/g, "");
    return formatHostPort({ host, port: Number(given) });
  };
}

const EQUALS = new Map<string, readonly [string, ((text: string) => string)?]>([
  ["scope", ["cluster.name", (text) => text.replaceAll("/", "-")]],
  ["name", ["node.name"]],
  ["restapi.listen", ["api.listen", address(8008)]],
  ["restapi.connect_address", ["api.advertise", address(8008)]],
  ["restapi.certfile", ["api.tls_cert"]],
  ["restapi.keyfile", ["api.tls_key"]],
  ["restapi.cafile", ["api.tls_ca"]],
  ["restapi.verify_client", ["api.tls_verify_clients", (text) => String(text === "required")]],
  ["postgresql.listen", ["postgresql.listen", address(5432)]],
  ["postgresql.connect_address", ["postgresql.advertise", address(5432)]],
  ["postgresql.data_dir", ["postgresql.data_dir"]],
  ["postgresql.bin_dir", ["postgresql.bin_dir"]],
  ["postgresql.authentication.superuser.username", ["postgresql.superuser"]],
  ["maximum_lag_on_failover", ["cluster.maximum_lag_on_failover"]],
  ["log.level", ["log.level", (text) => text.toLowerCase().replace("critical", "fatal")]],
  ["log.type", ["log.format", (text) => text === "json" ? "json" : "text"]],
]);

const TRANSLATED_APART =
  /^(postgresql\.parameters\.|(postgresql|bootstrap)\.pg_hba$|postgresql\.pg_ident$|synchronous_mode(_strict)?$)/;

/** The first match counts, and its text names the key in the note. */
const NO_EQUALS: readonly (readonly [RegExp, string])[] = [
  [
    /^(etcd3?|consul|zookeeper|exhibitor|kubernetes|raft|namespace|failsafe_mode)\b/,
    "the nodes keep the cluster's state themselves, and write no leader key",
  ],
  [/^(ttl|loop_wait|retry_timeout|(primary|master)_st\w+)/, "failure detection follows cluster.failover_timeout"],
  [/^watchdog/, "a primary that is cut off cannot commit, and closes itself"],
  [/^(synchronous_node_count|maximum_lag_on_syncnode)/, "a commit waits for a majority of the copies"],
  [/^(restapi\.(authentication|allowlist\w*)|ctl)\b/, "callers need a token: pgraft ctl token"],
  [
    /^postgresql\.(authentication\.\w+|pgpass|use_unix_socket\w*)/,
    "pgraft uses its own socket and its own replication roles",
  ],
  [
    /^postgresql\.(callbacks\.\w+|pre_promote|before_stop)/,
    "the one hook is postgresql.on_role_change, with other arguments",
  ],
  [
    /^(check_timeline|postgresql\.(use_pg_rewind|use_slots|remove_data\w+|create_replica\w+|basebackup|pg_clonecluster))/,
    "a node follows, rewinds or clones as its data requires",
  ],
  [/^postgresql\.(config_dir|custom_conf)/, "PostgreSQL reads its files from the data directory"],
  [/^postgresql\.recovery_conf\.\w+/, "standbys only stream, without a delay"],
  [/^(slots|permanent_\w*slots)\.\w+/, "your own slots do not follow a failover"],
  [/^tags\.[^.]+/, "tags are set in the running cluster: pgraft ctl nodes tags"],
  [/^bootstrap\.\w+/, "for a new database see postgresql.initdb_options, first_user and first_program"],
  [/^log\.\w+/, "pgraft logs to standard error or to log.file"],
  [/^(standby_cluster|citus)/, "pgraft cannot run such a cluster"],
];

function noteOn(key: string): string {
  for (const [pattern, why] of NO_EQUALS) {
    const match = pattern.exec(key);
    if (match) return `${match[0]}: ${why}`;
  }
  return `${key}: pgraft has no equal`;
}

function importMode(keys: PatroniKeys): Imported {
  const mode = keys.get("synchronous_mode");
  const isOn = isPatroniTrue(mode) || mode === "quorum";
  const isStrict = isOn && isPatroniTrue(keys.get("synchronous_mode_strict"));
  return {
    settings: { "cluster.synchronous_mode": isStrict ? "strict" : "quorum" },
    notes: isOn
      ? []
      : ["asynchronous commits: a commit waits for a standby here, unless you set cluster.synchronous_mode to off"],
  };
}

/** Overlays a member's file on the cluster's dynamic settings, of which it can override only PostgreSQL's. */
export function effectivePatroniKeys(file: PatroniKeys, dynamic: PatroniKeys): PatroniKeys {
  const local = [...file].filter(([key]) =>
    !key.startsWith("bootstrap.dcs.") && (key.startsWith("postgresql.") || !dynamic.has(key))
  );
  return new Map([...dynamic, ...local]);
}

/** Translates Patroni's own settings, without PostgreSQL's parameters and pg_hba rules. */
export function importPatroniNode(keys: PatroniKeys): Imported {
  const settings: Texts = {};
  const notes = new Set<string>();
  for (const [key, text] of keys) {
    const [name, rewrite = String] = EQUALS.get(key) ?? [];
    if (name !== undefined) settings[name] = rewrite(text);
    else if (!TRANSLATED_APART.test(key)) notes.add(noteOn(key));
  }
  if (/[*,]/.test(keys.get("postgresql.listen") ?? "")) {
    notes.add("several addresses in postgresql.listen: PostgreSQL listens on all IPv4 addresses, unless you name one");
  }
  return mergeImported(importMode(keys), { settings, notes: [...notes] });
}

/** Translates a patroni.yml. Its `bootstrap.dcs` stands for the dynamic settings. */
export function importPatroni(file: PatroniKeys): Imported {
  const keys = effectivePatroniKeys(file, keysBelow(file, "bootstrap.dcs"));
  return mergeImported(
    {
      settings: {},
      notes: ["what patronictl edit-config has changed: it is not in the file, and pgraft adopt reads it"],
    },
    importPatroniNode(keys),
    importParameters(keysBelow(keys, "postgresql.parameters")),
    importHba(
      keys.get("postgresql.pg_hba") ?? keys.get("bootstrap.pg_hba") ?? "",
      keys.get("postgresql.pg_ident") ?? "",
    ),
  );
}

/** Patroni's settings by their dotted paths. A list has a line for each item. */
export type PatroniKeys = ReadonlyMap<string, string>;

function itemText(item: unknown): string {
  return isObject(item) ? Object.entries(item).map((pair) => pair.join("=")).join("\n") : String(item);
}

function leaves(value: unknown, path: readonly string[]): [string, string][] {
  if (path.length > MAX_DEPTH) throw new Error(`${path[0]} is nested too deeply for a setting of Patroni`);
  if (value === null || value === undefined) return [];
  if (isObject(value)) return Object.entries(value).flatMap(([key, one]) => leaves(one, [...path, key]));
  const text = Array.isArray(value) ? value.map(itemText).join("\n") : String(value).replace(/\n+$/, "");
  return [[path.join("."), text]];
}

/** Lists the settings in a parsed document. */
export function flattenPatroniKeys(document: unknown): PatroniKeys {
  return new Map(leaves(document, []));
}

/**
 * Reads a patroni.yml.
 *
 * @throws {Error} If it is no YAML mapping. The message quotes nothing, because the file holds passwords.
 */
export function parsePatroniFile(text: string, path: string): PatroniKeys {
  try {
    // Patroni reads YAML 1.1, where on and off are booleans, and the last of two equal keys wins.
    const value = load(text, { schema: YAML11_SCHEMA, json: true });
    if (isObject(value)) return flattenPatroniKeys(value);
  } catch (error) {
    if (!(error instanceof YAMLException)) throw error;
    throw new Error(`${path}:${(error.mark?.line ?? 0) + 1} is not valid YAML: correct it`);
  }
  throw new Error(`${path} holds no settings of Patroni: name its patroni.yml`);
}

/** Whether Patroni takes a value as true. */
export function isPatroniTrue(text: string | undefined): boolean {
  return /^(true|on|yes|1)$/i.test(text ?? "");
}

/** The settings below a path, without it. */
export function keysBelow(keys: PatroniKeys, path: string): PatroniKeys {
  return new Map(
    [...keys].filter(([key]) => key.startsWith(`${path}.`)).map(([key, text]) => [key.slice(path.length + 1), text]),
  );
}

type AddressParts = Map<KnownSetting, { host?: string; port?: string }>;

/** Old files set host and port separately. A missing half comes from the address that the node listens on. */
function joinAddresses(settings: Texts, parts: AddressParts): void {
  const listenersFirst = [...parts].toSorted(([a], [b]) =>
    Number(b.row.key === "listen") - Number(a.row.key === "listen")
  );
  for (const [{ name, section }, { host, port }] of listenersFirst) {
    const listen = `${section}.listen`;
    const target = lookUpSettingName(listen, listen);
    const usual = target?.kind === "setting" ? target.setting.row.default : "";
    const base = parseHostPort(settings[name] ?? settings[listen] ?? usual ?? "");
    const written = host ?? base?.host ?? "";
    settings[name] = `${/^[^[].*:/.test(written) ? `[${written}]` : written}:${port ?? base?.port}`;
  }
}

/** ramd names its peers by host. Their `node_N_port` is PostgreSQL's, so all get this node's Raft port. */
function addMembers(settings: Texts, entries: readonly IniEntry[]): void {
  const own = parseHostPort(
    settings["raft.advertise"] ?? settings["raft.listen"] ?? RAFT_SETTINGS.listen.default ?? "",
  );
  if (own === null || "cluster.join" in settings) return;
  const hosts = new Map(entries.flatMap(({ key, value }) => {
    const id = MEMBER_KEY.exec(key)?.[1];
    return id === undefined ? [] : [[id, value] as const];
  }));
  const isAlone = entries.some(({ key, value }) => /^(pgraft\.)?cluster_size$/.test(key) && value === "1");
  const id = settings["node.id"];
  if (isAlone && id !== undefined && hosts.size === 0) hosts.set(id, own.host);
  if (hosts.size === 0) return;
  settings["cluster.members"] ??= [...hosts].map(([id, host]) => `${id}@${formatHostPort({ host, port: own.port })}`)
    .join(", ");
}

/** With `initial_cluster`, the extension took a node's ID from the position of its name. */
function addNodeId(settings: Texts, entries: readonly IniEntry[]): void {
  const list = entries.findLast(({ key }) => key === "pgraft.initial_cluster")?.value ?? "";
  const at = list.split(",").findIndex((item) => item.trim().startsWith(`${settings["node.name"]}=`));
  if (at >= 0) settings["node.id"] ??= String(at + 1);
}

/**
 * Reads a ramd.conf, or a file with the old extension's settings.
 *
 * @throws {Error} If a line cannot be read.
 */
export function parseRamFile(text: string, path: string): readonly IniEntry[] {
  const { entries, errors: [error] } = parseIni(text);
  if (error) throw new Error(`${path}:${error.line}: ${error.message}`);
  return entries;
}

/** Translates the settings of ramd or of the old extension. The last of two names for a setting wins. */
export function importRam(entries: readonly IniEntry[]): Imported {
  const settings: Texts = {};
  const parts: AddressParts = new Map();
  const notes: string[] = [];
  for (const { section, key, value } of entries) {
    if (MEMBER_KEY.test(key)) continue;
    const name = section === "" ? key : `${section}.${key}`;
    const target = lookUpSettingName(name, key);
    if (target === null) notes.push(`${name}: pgraft has no such setting`);
    else if (target.kind === "removed") notes.push(target.message);
    else if (target.kind === "inert") notes.push(`${name}: ${target.reason}`);
    else if (target.kind === "free") {
      settings[`${target.section.name}.${target.key}`] = value;
    } else if (value === "" && name !== target.setting.name) {
      // Under an old name, an empty value asks for the default.
      continue;
    } else if (target.part === "whole") {
      settings[target.setting.name] = target.rewrite(value);
    } else {
      parts.set(target.setting, { ...parts.get(target.setting), [target.part]: value });
    }
  }
  joinAddresses(settings, parts);
  addNodeId(settings, entries);
  addMembers(settings, entries);
  return { settings, notes };
}
