import { join } from "node:path";
import { formatHostPort, isLoopback, parseHostPort } from "../../base/mod.ts";
import {
  BOOLEAN_TYPE,
  NODE_SETTINGS,
  type SettingTexts,
} from "../config/mod.ts";
import type { Admission } from "../join/mod.ts";

/** What the operator has chosen for a node. */
export interface NodeChoices {
  /** The absolute path of the configuration directory. */
  readonly directory: string;
  /** Where other nodes and clients reach this machine. */
  readonly host: string;
  /** They win over the defaults of `pgraft init`. */
  readonly settings: SettingTexts;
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

const PORTS = { raft: 7400, api: 8008, postgresql: 5432 } as const;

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

/** Merges the defaults, the operator's settings, and those that the operator may not change. */
function merge(
  choices: NodeChoices,
  defaults: SettingTexts,
  own: SettingTexts,
): SettingTexts {
  const { directory, host, settings } = choices;
  const everywhere = host.includes(":") ? "::" : "0.0.0.0";
  const listeners: Record<string, string> = {};
  const fixed: Record<string, string> = {
    ...own,
    "cluster.secret_file": join(directory, INIT_FILES.secret),
    "raft.tls_ca_key": join(directory, INIT_FILES.caKey),
  };
  for (const [section, port] of Object.entries(PORTS)) {
    if (section === "postgresql" && !hasPostgres(choices)) continue;
    listeners[`${section}.listen`] = formatHostPort({
      host: isLoopback(host) ? host : everywhere,
      port,
    });
    if (section === "api" && "api.tls_cert" in settings) continue;
    fixed[`${section}.tls_cert`] = join(dataDirOf(choices), "node.crt");
    fixed[`${section}.tls_key`] = join(directory, INIT_FILES.nodeKey);
    fixed[`${section}.tls_ca`] = join(directory, INIT_FILES.caCertificates);
  }
  const clash = Object.keys(fixed).find((name) => name in settings);
  if (clash) {
    throw new Error(`pgraft init sets ${clash} itself: leave that flag out`);
  }
  return {
    "node.data_dir": dataDirOf(choices),
    "raft.advertise": raftAddressOf(choices),
    ...listeners,
    ...hasPostgres(choices) && sharesMachine(host) &&
      { "postgresql.public_socket": "false" },
    // The operator's pg_hba rules come first, because the first match counts.
    ...settings,
    ...Object.fromEntries(
      Object.entries(defaults).filter(([name]) => !(name in settings)),
    ),
    ...fixed,
  };
}

/** The settings of the node that bootstraps a cluster, which clients of `networks` may log in to. */
export function firstNodeSettings(
  choices: NodeChoices,
  networks: readonly string[],
): SettingTexts {
  const user = choices.settings["postgresql.first_user"] ?? "app";
  const database = {
    "postgresql.first_user": user,
    "postgresql.first_database": user,
    "postgresql.first_user_password_file": join(
      choices.directory,
      INIT_FILES.password,
    ),
    ...Object.fromEntries(
      networks.map((
        network,
        at,
      ) => [
        `postgresql.hba.clients${at + 1}`,
        `hostssl all all ${network} scram-sha-256`,
      ]),
    ),
  };
  return merge(choices, hasPostgres(choices) ? database : {}, {
    "node.id": "1",
    "cluster.members": `1@${raftAddressOf(choices)}`,
    "cluster.bootstrap_file": join(dataDirOf(choices), "may_bootstrap"),
  });
}

/** The settings of a node that joins. */
export function joiningNodeSettings(
  choices: NodeChoices,
  cluster: Pick<
    Admission,
    "nodeId" | "clusterName" | "peers" | "superuser" | "tlsNames"
  >,
): SettingTexts {
  const { superuser, tlsNames } = cluster;
  return merge(choices, {
    ...hasPostgres(choices) && { "postgresql.superuser": superuser },
    ...tlsNames.length > 0 && { "raft.tls_names": tlsNames.join(", ") },
  }, {
    "node.id": String(cluster.nodeId),
    "cluster.name": cluster.clusterName,
    "cluster.join": cluster.peers.join(", "),
  });
}
