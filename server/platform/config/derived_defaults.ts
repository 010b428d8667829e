/**
 * Computes the defaults that depend on other settings: paths in the data directory, advertised addresses, and the files
 * of automatic TLS. The order matters, because later steps read what earlier ones resolved.
 *
 * `values.resolve()` uses the default that it is given only if the user set no value. A default is undefined if the
 * setting that it derives from is invalid or missing. That error is already recorded, so no second one is added.
 *
 * @module
 */
import { formatHostPort, type HostPort, isLoopback, isUnspecified } from "../../../base/mod.ts";
import { POSTGRESQL_SETTINGS } from "./sections/postgresql.ts";
import { ROUTER_SETTINGS } from "./sections/router.ts";
import type { SettingDefinition } from "./sections/value_types.ts";
import { settingName } from "./setting_names.ts";
import { API_SETTINGS, CLUSTER_SETTINGS, NODE_SETTINGS, RAFT_SETTINGS } from "./settings.ts";
import type { SettingValues } from "./values.ts";

const READ_WRITE_PORT = 7432;
const READ_ONLY_PORT = 7433;
/** Each heartbeat wakes every node, and waking is most of an idle node's CPU time. */
const HEARTBEAT = { maxIntervalMs: 250, perElectionTimeout: 4 };

/** The default socket of the API, in `data_dir`. */
export const API_SOCKET_FILE = "api.sock";
/** The directory in `data_dir` that holds the files of `auto_tls`. */
export const AUTO_TLS_DIRECTORY = "tls";
/** The files in it, by their settings. */
export const AUTO_TLS_FILES = { tlsCert: "node.crt", tlsKey: "node.key", tlsCa: "ca.crt", tlsCaKey: "ca.key" } as const;
/** The TLS settings that the API and PostgreSQL can inherit from `[raft]`. */
const SHARED_TLS = ["tlsCert", "tlsKey", "tlsCa"] as const;

/** Resolves a setting whose default is a path inside the node's data directory. */
export function deriveInDataDir(values: SettingValues, definition: SettingDefinition<unknown>, name: string): void {
  const path = values.get(NODE_SETTINGS.dataDir)?.replace(/\/?$/, `/${name}`);
  values.resolve(definition, path, "node.data_dir");
}

/** Resolves the settings whose defaults depend on other settings. */
export function deriveDefaults(values: SettingValues): void {
  const id = values.get(NODE_SETTINGS.id);
  values.resolve(NODE_SETTINGS.name, id === undefined ? undefined : `node${id}`, "node.id");
  deriveInDataDir(values, POSTGRESQL_SETTINGS.dataDir, "pg");
  deriveInDataDir(values, API_SETTINGS.socket, API_SOCKET_FILE);
  deriveAddresses(values);
  derivePeerTls(values);
  deriveClientTls(values);
  deriveHeartbeatInterval(values);
}

function deriveHeartbeatInterval(values: SettingValues): void {
  const timeoutMs = values.get(RAFT_SETTINGS.electionTimeoutMs) ?? Infinity;
  const intervalMs = Math.min(HEARTBEAT.maxIntervalMs, Math.floor(timeoutMs / HEARTBEAT.perElectionTimeout));
  values.resolve(RAFT_SETTINGS.heartbeatIntervalMs, `${intervalMs}ms`, "raft.election_timeout");
}

function deriveAddresses(values: SettingValues): void {
  const deriveAddress = (
    definition: SettingDefinition<unknown>,
    address: HostPort | undefined,
    from: string,
  ): boolean => values.resolve(definition, address && formatHostPort(address), from);

  // An initial member advertises the address under which the other members list it.
  const id = values.get(NODE_SETTINGS.id);
  const self = values.get(CLUSTER_SETTINGS.members)?.find((member) => member.id === id);
  if (self) deriveAddress(RAFT_SETTINGS.advertise, self.address, "cluster.members");
  else deriveAddress(RAFT_SETTINGS.advertise, values.get(RAFT_SETTINGS.listen), "raft.listen");

  const raft = values.get(RAFT_SETTINGS.advertise);
  for (const { listen, advertise } of [API_SETTINGS, POSTGRESQL_SETTINGS]) {
    const address = values.get(listen);
    // Peers cannot connect to a wildcard address, so the node's Raft host replaces it.
    if (address && raft && isUnspecified(address.host)) {
      deriveAddress(advertise, { ...address, host: raft.host }, `raft.advertise and ${settingName(listen)}`);
    } else {
      deriveAddress(advertise, address, settingName(listen));
    }
  }

  // The router uses PostgreSQL's listen host, so restricting PostgreSQL restricts the router too.
  const postgres = values.get(POSTGRESQL_SETTINGS.listen);
  deriveAddress(ROUTER_SETTINGS.readWrite, postgres && { ...postgres, port: READ_WRITE_PORT }, "postgresql.listen");
  deriveAddress(ROUTER_SETTINGS.readOnly, postgres && { ...postgres, port: READ_ONLY_PORT }, "postgresql.listen");
}

/** Whether pgraft chooses a section's TLS files. A certificate that the user set takes precedence over `auto_tls`. */
function usesAutoTls(values: SettingValues, section: Pick<typeof RAFT_SETTINGS, "autoTls" | "tlsCert">): boolean {
  return values.get(section.autoTls) === true && values.isDefault(section.tlsCert);
}

/** TLS between peers is on by default, unless they only talk over loopback. */
function derivePeerTls(values: SettingValues): void {
  const host = values.get(RAFT_SETTINGS.advertise)?.host;
  const usesNetwork = host !== undefined && !isLoopback(host);
  values.resolve(RAFT_SETTINGS.autoTls, String(usesNetwork), "raft.advertise");
  if (!usesAutoTls(values, RAFT_SETTINGS)) return;

  // These settings already have their empty defaults. Resolving them again replaces those.
  for (const name of [...SHARED_TLS, "tlsCaKey"] as const) {
    const setting = RAFT_SETTINGS[name];
    if (values.isDefault(setting)) deriveInDataDir(values, setting, `${AUTO_TLS_DIRECTORY}/${AUTO_TLS_FILES[name]}`);
  }
}

/** PostgreSQL follows `raft.auto_tls` by default, whereas the API must opt in. Both reuse the peer certificate. */
function deriveClientTls(values: SettingValues): void {
  const raft = RAFT_SETTINGS;
  const hasPeerAutoTls = values.get(raft.autoTls) === true && values.get(raft.tlsCert) !== null;
  values.resolve(POSTGRESQL_SETTINGS.autoTls, String(hasPeerAutoTls), "raft.auto_tls");

  for (const section of [API_SETTINGS, POSTGRESQL_SETTINGS]) {
    if (!usesAutoTls(values, section)) continue;
    for (const name of SHARED_TLS) {
      if (!values.isDefault(section[name])) continue;
      // If `[raft]` has no such file, the setting stays empty, which cross_checks.ts reports.
      values.resolve(section[name], values.get(raft[name]) ?? "", settingName(raft[name]));
    }
  }
}
