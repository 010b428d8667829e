import {
  formatHostPort,
  type HostPort,
  isUnspecified,
} from "../../base/mod.ts";
import {
  type Fallback,
  settle,
  type Settling,
  valueOf,
} from "./resolve_values.ts";
import type { Setting } from "./setting_definition.ts";
import { settingOf } from "./setting_names.ts";
import {
  API_SETTINGS,
  CLUSTER_SETTINGS,
  NODE_SETTINGS,
  POSTGRESQL_SETTINGS,
  RAFT_SETTINGS,
  ROUTER_SETTINGS,
} from "./settings.ts";

const READ_WRITE_PORT = 7432;
const READ_ONLY_PORT = 7433;

function derive(
  settling: Settling,
  row: Setting<unknown>,
  fallback: Fallback | null,
): void {
  settle(settling, settingOf(row), fallback);
}

function nameOfNode(settling: Settling): Fallback | null {
  const id = valueOf(settling.values, NODE_SETTINGS.id);
  return id === undefined ? null : { text: `node${id}`, from: "node.id" };
}

function inDataDir(settling: Settling, name: string): Fallback | null {
  const directory = valueOf(settling.values, NODE_SETTINGS.dataDir);
  if (directory === undefined) return null;
  const parent = directory === "/" ? "" : directory;
  return { text: `${parent}/${name}`, from: "node.data_dir" };
}

function raftAddress(settling: Settling): Fallback | null {
  const id = valueOf(settling.values, NODE_SETTINGS.id);
  const members = valueOf(settling.values, CLUSTER_SETTINGS.members) ?? [];
  const own = members.find((member) => member.id === id);
  if (own !== undefined) {
    return { text: formatHostPort(own.address), from: "cluster.members" };
  }
  const listen = valueOf(settling.values, RAFT_SETTINGS.listen);
  return listen === undefined
    ? null
    : { text: formatHostPort(listen), from: "raft.listen" };
}

/** Peers cannot connect to a wildcard address, so the node's Raft host replaces it. */
function reachable(
  settling: Settling,
  listenRow: Setting<HostPort>,
): Fallback | null {
  const listen = valueOf(settling.values, listenRow);
  if (listen === undefined) return null;
  const { name } = settingOf(listenRow);
  const raft = valueOf(settling.values, RAFT_SETTINGS.advertise);
  if (!isUnspecified(listen.host) || raft === undefined) {
    return { text: formatHostPort(listen), from: name };
  }
  const address = { host: raft.host, port: listen.port };
  return { text: formatHostPort(address), from: `raft.advertise and ${name}` };
}

/** The router uses PostgreSQL's listen host, so restricting PostgreSQL restricts the router too. */
function besidePostgresql(settling: Settling, port: number): Fallback | null {
  const listen = valueOf(settling.values, POSTGRESQL_SETTINGS.listen);
  if (listen === undefined) return null;
  const text = formatHostPort({ host: listen.host, port });
  return { text, from: "postgresql.listen" };
}

/**
 * Resolves the path of the API socket, which defaults to the data directory.
 *
 * @param settling The context; the value is added to it.
 */
export function settleSocket(settling: Settling): void {
  derive(settling, API_SETTINGS.socket, inDataDir(settling, "api.sock"));
}

/**
 * Resolves the settings whose defaults depend on other settings.
 *
 * @param settling The context; values and errors are added to it.
 */
export function settleDerived(settling: Settling): void {
  derive(settling, NODE_SETTINGS.name, nameOfNode(settling));
  derive(
    settling,
    POSTGRESQL_SETTINGS.dataDir,
    inDataDir(settling, "pg"),
  );
  settleSocket(settling);
  derive(settling, RAFT_SETTINGS.advertise, raftAddress(settling));
  derive(
    settling,
    API_SETTINGS.advertise,
    reachable(settling, API_SETTINGS.listen),
  );
  derive(
    settling,
    POSTGRESQL_SETTINGS.advertise,
    reachable(settling, POSTGRESQL_SETTINGS.listen),
  );
  derive(
    settling,
    ROUTER_SETTINGS.readWrite,
    besidePostgresql(settling, READ_WRITE_PORT),
  );
  derive(
    settling,
    ROUTER_SETTINGS.readOnly,
    besidePostgresql(settling, READ_ONLY_PORT),
  );
}
