/**
 * Computes the settings that `pgraft init` writes into a new node's file, from the operator's choices and production
 * defaults. It does no I/O.
 *
 * @module
 */
import { join } from "node:path";
import { formatHostPort, isLoopback, parseHostPort } from "../../../base/mod.ts";
import { placeSettings } from "../../platform/config/place.ts";
import type { SettingTexts } from "../../platform/config/setting_texts.ts";
import { BOOLEAN_TYPE, NAME_TYPE } from "../../platform/config/sections/value_types.ts";
import { NODE_SETTINGS } from "../../platform/config/settings.ts";
import type { Admission } from "../admission_messages.ts";

/** Together with the first node, these tokens make a cluster of three. */
export const FIRST_TOKENS = 2;
/** The default port of each section that has a listener. */
export const PORTS = { raft: 7400, api: 8008, postgresql: 5432 } as const;

export type ClusterSecrets = Pick<Admission, "secret" | "caCertificates" | "caKey">;

/** What the operator has chosen for a node. */
export interface NodeChoices {
  /** The absolute path of the configuration directory. */
  readonly directory: string;
  /** Where other nodes and clients reach this machine. */
  readonly host: string;
  /** They override the defaults of `pgraft init`. */
  readonly settings: SettingTexts;
  /** Whether the users, databases and pg_hba rules come from a backup. */
  readonly isRestored?: boolean;
  /** The name of the node that it replaces. */
  readonly replaces?: string;
  /** Whether that node's data is rewound, and not moved aside. */
  readonly rewind?: boolean;
}

/** The files in the configuration directory. */
export const INIT_FILES = {
  config: "pgraft.conf",
  secret: "secret",
  caCertificates: "ca.crt",
  caKey: "ca.key",
  nodeKey: "node.key",
  password: "first_user.password",
} as const;

function hasPostgres({ settings }: NodeChoices): boolean {
  const parsed = BOOLEAN_TYPE.parse(settings["postgresql.managed"] ?? "true");
  // An invalid value counts as the default here. It is reported when the settings are validated.
  return !parsed.ok || parsed.value;
}

function dataDirOf({ settings }: NodeChoices): string {
  return settings["node.data_dir"] ?? NODE_SETTINGS.dataDir.default ?? "";
}

function raftAddressOf({ host, settings }: NodeChoices): string {
  const port = parseHostPort(settings["raft.listen"] ?? "")?.port ?? PORTS.raft;
  return settings["raft.advertise"] ?? formatHostPort({ host, port });
}

/**
 * Whether the host is an additional loopback address, such as 127.0.0.2. Its PostgreSQL has the same port number as the
 * one on 127.0.0.1, so their Unix sockets would collide.
 */
function sharesMachine(host: string): boolean {
  return host.startsWith("127.") && host !== "127.0.0.1";
}

/** The short host name, if it can serve as the node's name. Otherwise the node is named after its ID. */
export function defaultNodeName({ host }: Pick<NodeChoices, "host">, hostname: string): string | undefined {
  const [name = ""] = hostname.split(".");
  // Commands read digits as an ID, and "node2" may become the name of the node with that ID.
  const isAmbiguous = /^(?:localhost|(?:node)?\d+)$/.test(name);
  // Nodes on loopback share their host.
  return NAME_TYPE.parse(name).ok && !isAmbiguous && !isLoopback(host) ? name : undefined;
}

/** Where a node with this address listens: everywhere, unless it is on loopback. */
export function listenHostFor(host: string): string {
  if (isLoopback(host)) return host;
  return host.includes(":") ? "::" : "0.0.0.0";
}

/** The settings that point to the secrets and certificates which `pgraft init` creates. */
function credentialSettings(choices: NodeChoices): SettingTexts {
  const { directory, settings } = choices;
  // The operator may bring certificates for the API and PostgreSQL, but not for the peer port.
  const sections = ["raft"];
  if (!("api.tls_cert" in settings)) sections.push("api");
  const overridesPostgresTls = "postgresql.tls_cert" in settings || settings["postgresql.auto_tls"] === "false";
  if (hasPostgres(choices) && !overridesPostgresTls) sections.push("postgresql");

  const credentials: Record<string, string> = {
    "cluster.secret_file": join(directory, INIT_FILES.secret),
    "raft.tls_ca_key": join(directory, INIT_FILES.caKey),
  };

  for (const section of sections) {
    credentials[`${section}.tls_cert`] = join(dataDirOf(choices), "node.crt");
    credentials[`${section}.tls_key`] = join(directory, INIT_FILES.nodeKey);
    credentials[`${section}.tls_ca`] = join(directory, INIT_FILES.caCertificates);
  }
  return credentials;
}

/** The defaults that follow from the machine and its address. */
function hostSettings(choices: NodeChoices): SettingTexts {
  const { host } = choices;
  const listenAt = (port: number): string => formatHostPort({ host: listenHostFor(host), port });
  const settings: Record<string, string> = {
    "node.data_dir": dataDirOf(choices),
    "raft.advertise": raftAddressOf(choices),
    "raft.listen": listenAt(PORTS.raft),
    "api.listen": listenAt(PORTS.api),
  };
  if (!hasPostgres(choices)) return settings;

  settings["postgresql.listen"] = listenAt(PORTS.postgresql);
  // A cluster on loopback has all its nodes on this machine.
  if (isLoopback(host)) settings["postgresql.nodes_per_machine"] = String(FIRST_TOKENS + 1);
  if (sharesMachine(host)) settings["postgresql.public_socket"] = "false";
  return settings;
}

/** Combines the operator's settings with `defaults`, which they override, and `identity`, which they may not. */
function merge(choices: NodeChoices, defaults: SettingTexts, identity: SettingTexts): SettingTexts {
  const { settings } = choices;
  const fixed = { ...identity, ...credentialSettings(choices) };
  const clash = Object.keys(fixed).find((name) => name in settings);
  if (clash) throw new Error(`${clash} is set by pgraft init and cannot be overridden. Remove the option`);

  // The order of keys matters: the operator's pg_hba rules come before the default ones, because the first match wins.
  const remainingDefaults = Object.entries(defaults).filter(([name]) => !(name in settings));
  return { ...hostSettings(choices), ...settings, ...Object.fromEntries(remainingDefaults), ...fixed };
}

/** The settings of the node that bootstraps a cluster, which clients of `networks` may log in to. */
export function firstNodeSettings(choices: NodeChoices, networks: readonly string[]): SettingTexts {
  const user = choices.settings["postgresql.first_user"] ?? "app";
  const database: Record<string, string> = {
    "postgresql.tune": "true",
    "postgresql.first_user": user,
    "postgresql.first_database": user,
    "postgresql.first_user_password_file": join(choices.directory, INIT_FILES.password),
  };
  for (const [index, network] of networks.entries()) {
    database[`postgresql.hba.clients${index + 1}`] = `hostssl all all ${network} scram-sha-256`;
  }

  const createsDatabase = hasPostgres(choices) && !choices.isRestored;
  return merge(choices, createsDatabase ? database : {}, {
    "node.id": "1",
    "cluster.members": `1@${raftAddressOf(choices)}`,
    "cluster.bootstrap_file": join(dataDirOf(choices), "may_bootstrap"),
  });
}

/** The settings of a node that a cluster has admitted. PostgreSQL gets the same TLS setup as on the members. */
export function joiningNodeSettings(
  choices: NodeChoices,
  cluster: Omit<Admission, keyof ClusterSecrets | "attempt">,
): SettingTexts {
  const { superuser, place, tlsNames, postgresTls } = cluster;
  const settings = { ...postgresTlsSettings(postgresTls), ...choices.settings, ...placeSettings(place) };

  const defaults: Record<string, string> = {};
  if (hasPostgres(choices)) defaults["postgresql.superuser"] = superuser;
  if (cluster.name !== undefined) defaults["node.name"] = cluster.name;
  if (tlsNames.length > 0) defaults["raft.tls_names"] = tlsNames.join(", ");

  const identity: Record<string, string> = { "node.id": String(cluster.nodeId) };
  if (choices.replaces !== undefined) identity["node.name"] = choices.replaces;
  identity["cluster.name"] = cluster.clusterName;
  identity["cluster.join"] = cluster.peers.join(", ");
  return merge({ ...choices, settings }, defaults, identity);
}

/** The settings that repeat the members' TLS setup for PostgreSQL. */
function postgresTlsSettings(files: Admission["postgresTls"]): SettingTexts {
  // The members use the certificates that pgraft issues, which is the default.
  if (files === undefined) return {};
  // The members run PostgreSQL without TLS.
  if (files === null) return { "postgresql.auto_tls": "false" };
  // The members use the operator's files, which this node must have at the same paths.
  return Object.fromEntries(Object.entries(files).map(([kind, path]) => [`postgresql.tls_${kind}`, path]));
}
