/** What the cluster takes over from a server, and what will be different afterwards. Pure. */
import { ipBytes, isLoopback } from "../../base/mod.ts";
import {
  DEFAULT_SETTINGS,
  EVERYBODY_MAP,
  fixedSettings,
  logDestination,
  ownedReason,
  PUBLIC_SOCKET_DIR,
  STEADY_SETTINGS,
  tlsSettings,
  userSettings,
} from "../../pg/instance/mod.ts";
import { type HbaAddress, parseHba } from "../../pg/protocol/mod.ts";
import { type Imported, importHba, importParameters } from "../compat/import.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import type { SettingTexts } from "../platform/config/report.ts";
import type { ServerFacts, Source, StepOutput } from "./messages.ts";

const ARCHIVING = /^archive_(?:mode|command|library)$/;
/** Files of the source's machine that pgraft does not distribute. */
const TLS_FILES = ["ssl_dh_params_file", "ssl_crl_file", "ssl_crl_dir"];
/** Debian generates this self-signed certificate at installation. */
const SNAKEOIL = "/ssl-cert-snakeoil.pem";
const ENGLISH = /^(?:|C|POSIX|C\..*|en_.*)$/;

/** A setting or a rule that will not be as it is. */
export interface Difference {
  readonly name: string;
  readonly before: string;
  readonly after: string;
  /** How it changes answers, or who may log in. The operator must then accept it by its name. */
  readonly risk: string | null;
}

/** A server, and the node that will be its successor. */
export interface Succession {
  readonly source: Source["kind"];
  readonly server: ServerFacts;
  readonly config: NodeConfig;
  readonly machine: Pick<StepOutput<"check">, "addresses" | "hasPublicSocket">;
  readonly given: SettingTexts;
}

/** Whether the operator's rules take the place of the server's. */
export function hasOwnHba(given: SettingTexts): boolean {
  return Object.keys(given).some((name) => name.startsWith("postgresql.hba."));
}

/**
 * The server's first rule that can match the superuser on the socket, as its words. pgraft's own rule will hide it.
 * `method` is null unless that rule is certain to decide for all databases: a group or a pattern may not match.
 */
function superuserRule({ hba, superuser }: ServerFacts): { readonly words: string[]; readonly method: string | null } {
  const rules = Object.values(importHba(hba, "").settings).map((rule) => rule.replaceAll('"', "").split(" "));
  const isNamed = (users: string): boolean => users.split(",").some((user) => user === "all" || user === superuser);
  const words =
    rules.find(([type, database, users = ""]) =>
      type === "local" && database !== "replication" && (isNamed(users) || /(?:^|,)[+/]/.test(users))
    ) ?? [];
  const [, database, users = "", ...method] = words;
  return { words, method: database === "all" && isNamed(users) ? method.join(" ") : null };
}

/** Translates the server's parameters. */
export function carryParameters(source: Source["kind"], server: ServerFacts): SettingTexts {
  const isLeft = (name: string): boolean =>
    // A primary never runs it, and the members would delete from its archive.
    source !== "patroni" && name === "archive_cleanup_command" ||
    source === "remote" && (ARCHIVING.test(name) || TLS_FILES.includes(name));
  // PostgreSQL takes any spelling of the level, and pgraft only the usual one.
  const level = server.parameters["wal_level"]?.toLowerCase();
  const parameters = Object.entries({ ...server.parameters, ...level && { wal_level: level } });
  return importParameters(parameters.filter(([name]) => !isLeft(name))).settings;
}

/** Translates the server's rules. A note is a rule that can't be carried over. */
export function carryRules(server: ServerFacts, given: SettingTexts): Imported {
  if (hasOwnHba(given)) return { settings: {}, notes: [] };
  const { settings, notes } = importHba(server.hba, server.ident);
  const { method } = superuserRule(server);
  const trusted = { "postgresql.hba.trusted": `${EVERYBODY_MAP}"${server.superuser}"` };
  return { settings: { ...settings, ...method === "trust" && trusted }, notes };
}

/** The values that pgraft gives to parameters. One that is missing has PostgreSQL's default. */
function futureValues({ server, config: { node, cluster, postgresql }, machine }: Succession): Map<string, string> {
  const { parameters, dataDir, listen } = postgresql;
  const given = { parameters, least: new Map(), major: server.needs.major };
  const runDir = `${node.dataDir}/run`;
  return new Map([
    ...DEFAULT_SETTINGS,
    ["max_slot_wal_keep_size", "half of the free disk space"],
    ...userSettings(given),
    ...fixedSettings(given),
    ...STEADY_SETTINGS,
    ...Object.entries({
      listen_addresses: listen.host,
      port: String(listen.port),
      unix_socket_directories: postgresql.publicSocket && machine.hasPublicSocket
        ? `${runDir}, ${PUBLIC_SOCKET_DIR}`
        : runDir,
      unix_socket_permissions: "0777",
      cluster_name: cluster.name,
      data_directory: dataDir,
      config_file: `${dataDir}/postgresql.conf`,
      hba_file: `${dataDir}/pgraft_hba.conf`,
      ident_file: `${dataDir}/pgraft_ident.conf`,
      log_destination: logDestination(parameters),
      log_directory: runDir,
      log_filename: "server.log",
      log_rotation_age: "0",
      log_rotation_size: "0",
      synchronous_standby_names: "the members that have caught up",
      ...postgresql.tlsCert !== null && tlsSettings({ runDir }),
    }),
  ]);
}

function mayBeRemote(address: HbaAddress, bytes: number): boolean {
  if (address.kind !== "network") return address.kind !== "samehost";
  const isLoopbackOnly = bytes === 4
    ? address.address[0] === 127 && address.mask[0] === 255
    : address.address.every((byte, at) => byte === Number(at === bytes - 1)) && address.mask.at(-1) === 255;
  return address.address.length === bytes && !isLoopbackOnly;
}

/** Says at which of the machine's addresses clients that the rules admit will be let in, or shut out. */
function listenRisk({ source, server, machine }: Succession, before: string, after: string): string | null {
  if (source === "remote") return null;
  const listensAt = (hosts: string, address: string): boolean =>
    hosts.split(",").some((host) => ["*", address, address.includes(":") ? "::" : "0.0.0.0"].includes(host.trim()));
  const admitting = parseHba(server.hba).filter(({ method }) => method !== "reject");
  const changed = machine.addresses.filter((address) =>
    !isLoopback(address) && listensAt(before, address) !== listensAt(after, address) &&
    admitting.some((rule) => mayBeRemote(rule.address, ipBytes(address)?.length ?? 0))
  );
  if (changed.length === 0) return null;
  return changed.map((one) => `other machines can ${listensAt(after, one) ? "now" : "no longer"} log in at ${one}`)
    .join(", ");
}

function riskOf(succession: Succession, name: string, before: string, after: string): string | null {
  const { source, server, given } = succession;
  if (`postgresql.parameters.${name}` in given) return null;
  if (server.running[name]?.isPending && ownedReason(name) === null) {
    return "the server's files have a value that waits for a restart";
  }
  const directories = (list: string): string[] =>
    list.split(",").map((one) => one.trim().replaceAll(/^\/var(?=\/run\/)|\/+$/g, ""));
  if (name === "unix_socket_directories" && server.running[name]?.value === "" && /^\s*local\s/m.test(server.hba)) {
    return "the server has no socket, and with one its local rules will admit the users of the machine";
  }
  const risks: Readonly<Record<string, string | false | null>> = {
    listen_addresses: name === "listen_addresses" && listenRisk(succession, before, after),
    lc_messages: !ENGLISH.test(before) && "error messages will be in English",
    ssl: parseHba(server.hba).some(({ type }) => /ssl$/.test(type)) && "other hostssl and hostnossl rules will match",
    ssl_ca_file: before !== "" && before !== succession.config.postgresql.tlsCa &&
      "other client certificates will be trusted",
    ssl_crl_file: "revoked client certificates are no longer known",
    ssl_crl_dir: "revoked client certificates are no longer known",
    synchronous_standby_names: source !== "patroni" && before !== "" && "commits will not wait for these standbys",
    synchronous_commit: before === "remote_apply" && "a standby may not yet show what a client has just committed",
    unix_socket_permissions: "all users of this machine can reach the socket",
    unix_socket_directories: source !== "remote" && before !== "" &&
      !directories(before).some((one) => directories(after).includes(one)) && "local clients will not find the socket",
    archive_mode: "the new servers would write into the source's archive, so they do not archive",
  };
  return risks[name] || null;
}

function listParameterDifferences(succession: Succession): Difference[] {
  const { running, parameters } = succession.server;
  const future = futureValues(succession);
  // A parameter that was taken out of the files keeps its value until a restart.
  const pending = Object.keys(running).filter((name) => running[name]?.isPending);
  return [...new Set([...Object.keys(parameters), ...pending, ...future.keys()])].toSorted().flatMap((name) => {
    const now = running[name];
    const before = now?.value ?? parameters[name] ?? "";
    const after = future.get(name) ?? now?.byDefault ?? "";
    // A file may spell the value in another way than the server shows it.
    const isKept = after === parameters[name] && !now?.isPending;
    if (isKept || before === after) return [];
    const shown = (value: string): string => value.replace(/(password\s*=|:\/\/[^\s:@/]*:(?=\S*@)).*/i, "$1…");
    return { name, before: shown(before), after: shown(after), risk: riskOf(succession, name, before, after) };
  });
}

/** The options of LDAP and RADIUS may hold a password. */
function showRule(rule: string): string {
  return rule.replace(/((?:ldapbindpasswd|radiussecrets)"?=).*/i, "$1…");
}

function listRuleDifferences({ source, server, config: { postgresql }, given }: Succession): Difference[] {
  const former = Object.entries(importHba(server.hba, server.ident).settings);
  const own: Difference = {
    name: "hba.pgraft",
    before: "",
    after: "rules for the roles pgraft_…, which come first",
    risk: null,
  };
  if (hasOwnHba(given)) {
    const after = postgresql.hba.map(({ rule }) => showRule(rule)).join(" | ");
    return [own, { name: "hba", before: former.map(([, rule]) => showRule(rule)).join(" | "), after, risk: null }];
  }
  const { words, method } = superuserRule(server);
  const isKept = words.length === 0 || ["peer", "ident", "trust"].includes(method ?? "");
  const superuser: Difference = {
    name: "hba.superuser",
    before: showRule(words.join(" ")),
    after: method === "trust"
      ? `every user of the machine logs in as ${postgresql.superuser} on the socket, until you remove the rule trusted`
      : `on the socket, ${postgresql.osUser} and root log in as ${postgresql.superuser} without a password`,
    risk: isKept ? null : `no other user of the machine can log in as ${postgresql.superuser} on the socket`,
  };
  // These rules speak of the machine that they are on.
  const moved = former.filter(([, rule]) =>
    source === "remote" && !rule.startsWith("map ") &&
    (/ same(?:host|net) /.test(rule) || /^(?:local|\w+ \S+ \S+ (?:127\.|::1|localhost)).* trust$/.test(rule))
  ).map(([name, rule]) => ({
    name: name.replace("postgresql.", ""),
    before: `${showRule(rule)}, on the source`,
    after: "the same, on each member",
    risk: "it admits the users or the networks of other machines",
  }));
  return [own, superuser, ...moved];
}

function listContentDifferences({ source, server: { unlogged, slots } }: Succession): Difference[] {
  const logical = slots.filter(({ isLogical }) => isLogical).map(({ name }) => name);
  return [
    unlogged.length > 0 && {
      name: "unlogged_tables",
      before: unlogged.join(", "),
      after: "empty",
      risk: "unlogged tables and sequences are reset now and at each failover; ALTER TABLE … SET LOGGED keeps one",
    },
    source === "remote" && logical.length > 0 && {
      name: "logical_slots",
      before: logical.join(", "),
      after: "",
      risk: "slots are not copied, so their subscribers must begin anew",
    },
  ].filter((one) => one !== false);
}

function listCertificateDifferences({ server: { running }, config: { postgresql, raft } }: Succession): Difference[] {
  const before = running["ssl"]?.value === "on" ? running["ssl_cert_file"]?.value ?? "" : "";
  const after = postgresql.tlsCert ?? "";
  if (before === after) return [];
  const isHarmless = before === "" || before.endsWith(SNAKEOIL) && after !== "";
  return [{
    name: "certificate",
    before,
    after: after === raft.tlsCert ? `pgraft's, which clients verify with ${raft.tlsCa}` : after,
    risk: isHarmless ? null : "clients that rely on it may fail; --postgresql-tls-cert, -key and -ca keep it",
  }];
}

/** Lists every parameter, rule and content that the adoption changes. */
export function listDifferences(succession: Succession): Difference[] {
  return [
    ...listParameterDifferences(succession),
    ...listCertificateDifferences(succession),
    ...listRuleDifferences(succession),
    ...listContentDifferences(succession),
  ];
}
