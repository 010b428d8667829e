import { join } from "node:path";
import { formatHostPort, isLoopback, parseHostPort } from "../../../base/mod.ts";
import type { Place } from "../../../pg/cluster/mod.ts";
import type { SettingTexts } from "../../platform/config/report.ts";
import { BOOLEAN_TYPE } from "../../platform/config/sections/value_types.ts";
import { NODE_SETTINGS } from "../../platform/config/settings.ts";
import type { Admission } from "../admission_messages.ts";

/** Together with the first node, these tokens make a cluster of three. */
export const FIRST_TOKENS = 2;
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
  /** The name of the node whose place it takes. */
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
  return !parsed.ok || parsed.value;
}

function dataDirOf({ settings }: NodeChoices): string {
  return settings["node.data_dir"] ?? NODE_SETTINGS.dataDir.default ?? "";
}

function raftAddressOf({ host, settings }: NodeChoices): string {
  const port = parseHostPort(settings["raft.listen"] ?? "")?.port ?? PORTS.raft;
  return settings["raft.advertise"] ?? formatHostPort({ host, port });
}

/** A node on a further loopback address has the port of the one on 127.0.0.1, so their sockets would collide. */
function sharesMachine(host: string): boolean {
  return host.startsWith("127.") && host !== "127.0.0.1";
}

/** Where a node with this address listens: everywhere, unless it is on loopback. */
export function listenHostFor(host: string): string {
  if (isLoopback(host)) return host;
  return host.includes(":") ? "::" : "0.0.0.0";
}

/** Merges the defaults, the operator's settings, and those that the operator may not change. */
function merge(choices: NodeChoices, defaults: SettingTexts, own: SettingTexts): SettingTexts {
  const { directory, host, settings } = choices;

  const listeners: Record<string, string> = {};
  const fixed: Record<string, string> = {
    ...own,
    "cluster.secret_file": join(directory, INIT_FILES.secret),
    "raft.tls_ca_key": join(directory, INIT_FILES.caKey),
  };
  for (const [section, port] of Object.entries(PORTS)) {
    if (section === "postgresql" && !hasPostgres(choices)) continue;
    listeners[`${section}.listen`] = formatHostPort({ host: listenHostFor(host), port });
    if (section !== "raft" && `${section}.tls_cert` in settings) continue;
    if (section === "postgresql" && settings["postgresql.auto_tls"] === "false") continue;
    fixed[`${section}.tls_cert`] = join(dataDirOf(choices), "node.crt");
    fixed[`${section}.tls_key`] = join(directory, INIT_FILES.nodeKey);
    fixed[`${section}.tls_ca`] = join(directory, INIT_FILES.caCertificates);
  }
  const clash = Object.keys(fixed).find((name) => name in settings);
  if (clash) throw new Error(`pgraft init sets ${clash} itself: leave that flag out`);
  return {
    "node.data_dir": dataDirOf(choices),
    "raft.advertise": raftAddressOf(choices),
    ...listeners,
    ...hasPostgres(choices) && isLoopback(host) && { "postgresql.nodes_per_machine": String(FIRST_TOKENS + 1) },
    ...hasPostgres(choices) && sharesMachine(host) && { "postgresql.public_socket": "false" },
    // The operator's pg_hba rules come first, because the first match counts.
    ...settings,
    ...Object.fromEntries(Object.entries(defaults).filter(([name]) => !(name in settings))),
    ...fixed,
  };
}

/** The settings of the node that bootstraps a cluster, which clients of `networks` may log in to. */
export function firstNodeSettings(choices: NodeChoices, networks: readonly string[]): SettingTexts {
  const user = choices.settings["postgresql.first_user"] ?? "app";
  const database = {
    "postgresql.tune": "true",
    "postgresql.first_user": user,
    "postgresql.first_database": user,
    "postgresql.first_user_password_file": join(choices.directory, INIT_FILES.password),
    ...Object.fromEntries(
      networks.map((network, at) => [`postgresql.hba.clients${at + 1}`, `hostssl all all ${network} scram-sha-256`]),
    ),
  };
  return merge(choices, hasPostgres(choices) && !choices.isRestored ? database : {}, {
    "node.id": "1",
    "cluster.members": `1@${raftAddressOf(choices)}`,
    "cluster.bootstrap_file": join(dataDirOf(choices), "may_bootstrap"),
  });
}

export function placeSettings({ zone, site }: Place): SettingTexts {
  return { ...zone && { "node.zone": zone }, ...site && { "node.site": site } };
}

export function joiningNodeSettings(
  choices: NodeChoices,
  cluster: Omit<Admission, keyof ClusterSecrets | "attempt">,
): SettingTexts {
  const { superuser, place, tlsNames, postgresTls } = cluster;
  const tls: Record<string, string> = postgresTls === null ? { "postgresql.auto_tls": "false" } : {};
  for (const [kind, path] of Object.entries(postgresTls ?? {})) tls[`postgresql.tls_${kind}`] = path;
  return merge({ ...choices, settings: { ...tls, ...choices.settings, ...placeSettings(place) } }, {
    ...hasPostgres(choices) && { "postgresql.superuser": superuser },
    ...tlsNames.length > 0 && { "raft.tls_names": tlsNames.join(", ") },
  }, {
    "node.id": String(cluster.nodeId),
    ...choices.replaces !== undefined && { "node.name": choices.replaces },
    "cluster.name": cluster.clusterName,
    "cluster.join": cluster.peers.join(", "),
  });
}
